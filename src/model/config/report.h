// ModelReport: the content of a model file, which `kvasir inspect` prints as text or JSON.
//
// Built from the parsed file without I/O. Works for whole models and for files that only have a
// vocabulary; those have no `config`.
#ifndef KVASIR_MODEL_CONFIG_REPORT_H_
#define KVASIR_MODEL_CONFIG_REPORT_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "kernels/attention/stored_kv.h"
#include "model/config/model_config.h"
#include "model/encoder/text_settings.h"

namespace kvasir {

// How K and V are stored (docs/dev/COMPUTE.md has the arithmetic).
//   int8: one f16 scale per 64 values of a head's vector.
//   int4: K per channel over blocks of 16 tokens (f16 scale and minimum), V in groups of 64 values.

// Bytes of K and V that one token takes, all layers, headers and block ends left out.
uint64_t KvBytesPerToken(const ModelConfig& config, KvType type);

// The share of that in layers with a sliding window, which need it for `window` tokens only.
uint64_t WindowKvBytesPerToken(const ModelConfig& config, KvType type);

struct FormatTotal {
  std::string_view name;
  uint64_t tensor_count = 0;
  uint64_t bytes = 0;
  uint64_t values = 0;
  std::map<std::string_view, uint64_t> widened;  // Its tensors that the file has in a NarrowFormat.
};

struct TokenizerReport {
  std::string model;
  std::string pre;
  uint64_t token_count = 0;
  uint64_t merge_count = 0;
  uint64_t control_count = 0;       // Tokens of type 3.
  uint64_t user_defined_count = 0;  // Type 4.
  uint64_t byte_count = 0;          // Type 6.
  std::optional<uint32_t> bos_id;
  std::optional<uint32_t> eos_id;
  std::optional<uint32_t> eot_id;
  std::optional<uint32_t> unknown_id;
  std::optional<uint32_t> padding_id;
  std::optional<bool> add_bos;
  std::optional<bool> add_eos;
  // What follows from all settings together. The caller fills these in.
  std::optional<uint32_t> first_id;       // The token that is put before a text.
  std::vector<uint32_t> end_ids;          // The tokens that end an answer.
  std::map<std::string, float> sampling;  // The defaults of requests.
};

struct EncoderReport {
  std::string family;
  uint32_t layer_count = 0;
  uint32_t max_image_tokens = 0;
  uint64_t memory_bytes = 0;
};

// Whether a server with default settings has the memory for the model.
struct FitReport {
  std::string problem;          // Empty: it fits.
  uint32_t context_tokens = 0;  // What the server then offers.
  bool maps_experts = false;
};

struct ModelReport {
  std::string architecture;
  std::string name;
  uint32_t version = 0;               // Of GGUF; 0 for a hub folder.
  uint32_t skipped_tensor_count = 0;  // A folder's tensors that text does not need.
  uint64_t file_bytes = 0;
  uint64_t tensor_bytes = 0;
  uint64_t tensor_count = 0;
  uint64_t parameter_count = 0;
  uint64_t alignment = 0;
  std::vector<FormatTotal> formats;   // By bytes, largest first; formats that occur.
  std::optional<ModelConfig> config;  // nullopt: a vocabulary-only file, or `model_problem`.
  std::optional<TextEncoderSettings> text_encoder;  // In place of `config`.
  std::optional<TokenizerReport> tokenizer;
  std::optional<std::string> chat_template;
  // How the template expects the arguments of tool calls, in a word or two; empty: unknown. The caller
  // fills it in.
  std::string tool_arguments;
  std::string
      template_choice;  // For a model from Ollama: which one applies. The caller fills it in.
  std::vector<std::string> unused_tensors;
  // The encoder of images, or why the one that the model has cannot be used. The caller fills these in.
  std::optional<EncoderReport> encoder;
  std::string encoder_problem;
  // The memory plan of a server on this machine, in words and by part. The caller fills these in.
  std::string device;  // With the reason for it. Empty: the CPU.
  std::string memory_plan;
  std::map<std::string, uint64_t> memory_bytes;
  std::optional<FitReport> fit;

  // Why this build cannot compute the model, read the tokenizer or render the chat template; empty if
  // it can, or if the file has none. The caller fills in the last two, because this module cannot use
  // the text module.
  std::string model_problem;
  std::string tokenizer_problem;
  std::string template_problem;

  bool has_model() const { return config.has_value() || text_encoder.has_value(); }
  // Whether `kvasir run` and `serve` can use the file. They do not need a template.
  bool is_runnable() const {
    return has_model() && tokenizer.has_value() && tokenizer_problem.empty();
  }
};

// Works for files that this build cannot use, too: then one of the problems says why. Fails only if the
// architecture or the name is not a string.
StatusOr<ModelReport> BuildModelReport(const GgufFile& file);
// Lists the tensors of IQ1 and IQ2 with their types and sizes in the file, instead of the widened ones.
void ReportAsCompact(const GgufFile& file, ModelReport& report);

// Lines ending in '\n'; control codes escaped. `for_terminal` leaves out the chat template's text,
// which would scroll the verdicts off the screen.
std::string RenderText(const ModelReport& report, bool for_terminal = false);
std::string RenderJson(const ModelReport& report);  // One object, indented by two.

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_REPORT_H_
