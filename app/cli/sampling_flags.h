// SamplingFlags: how tokens are chosen, as command line options of run, chat and serve.
#ifndef KVASIR_APP_CLI_SAMPLING_FLAGS_H_
#define KVASIR_APP_CLI_SAMPLING_FLAGS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/options.h"
#include "engine/sampling/sampler.h"

namespace kvasir {

struct SamplingFlags {
  // Absent: the command's default.
  std::optional<float> temperature;
  std::optional<uint32_t> top_k;
  std::optional<float> top_p;
  std::optional<float> min_p;
  std::optional<float> repeat_penalty;
  std::optional<float> presence_penalty;
  std::optional<float> frequency_penalty;
  std::vector<std::string> logit_bias;
  std::optional<uint64_t> seed;  // Absent: a random one.
  std::vector<std::string> stops;

  // All options, for a command that generates one answer after another.
  void Register(Options& options);
  // Registers only the options for which a server can have defaults.
  void RegisterDefaults(Options& options);

  // `defaults` with the options that were given, validated.
  StatusOr<SamplingDefaults> Defaults(SamplingDefaults defaults) const;
  // All options, validated; draws a seed when none was given.
  StatusOr<SamplingOptions> ToSamplingOptions(const SamplingDefaults& defaults,
                                              uint32_t vocab_size) const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SAMPLING_FLAGS_H_
