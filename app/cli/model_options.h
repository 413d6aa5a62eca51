// The options that the commands with a model share.
#ifndef KVASIR_APP_CLI_MODEL_OPTIONS_H_
#define KVASIR_APP_CLI_MODEL_OPTIONS_H_

#include <cstdint>
#include <string>

#include "cli/options.h"
#include "server/flags/sampling_flags.h"
#include "server/flags/thinking_flags.h"
#include "server/model/speculation_flag.h"

namespace kvasir {

// What is wrong with the value of --kv-evict; empty: nothing.
std::string KvEvictProblem(const std::string& text);

// Registers MODEL and --models-dir. MODEL is also an option, --model, so that the configuration
// file and the environment can set it.
void AddModelPath(Options& options, std::string* path, std::string* models_dir);
void AddModelsDir(Options& options, std::string* models_dir);
void AddLora(Options& options, ModelPath& model);
void AddAdapterOptions(Options& options, AdapterFlags& flags);
void AddDevice(Options& options, std::string* name);
// --threads, --isa and --numa.
void AddCoreOptions(Options& options, ModelFlags& flags);
void AddAvailableMemory(Options& options, std::string* size);
void AddFast(Options& options, bool* fast);
void AddKvType(Options& options, std::string* type);
void AddReadAhead(Options& options, std::string* name);
void AddModelOptions(Options& options, ModelFlags& flags, uint32_t least_context = 1,
                     const char* context_help = "Context length in tokens (default: the model's)");
void AddEncoderOptions(Options& options, EncoderFlags& flags);
void AddSpeculationOptions(Options& options, SpeculationFlag& flags);
void AddThinkingOptions(Options& options, ThinkingFlags& flags);
// Only the options for which a server can have defaults.
void AddSamplingDefaults(Options& options, SamplingFlags& flags);
void AddSamplingOptions(Options& options, SamplingFlags& flags);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_MODEL_OPTIONS_H_
