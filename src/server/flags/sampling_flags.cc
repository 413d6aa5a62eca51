#include "server/flags/sampling_flags.h"

#include <algorithm>
#include <random>
#include <string>

#include "server/flags/option_values.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// SamplingOptions begins a message with the name of a field; here they are options.
Status AboutOption(const Status& status) {
  if (status.ok()) return status;
  const std::string message(MessageOf(status));
  const size_t end = std::min(message.find(' '), message.size());
  std::string name = message.substr(0, end);
  if (name == "temperature") name = "temp";
  if (name == "repetition_penalty") name = "repeat-penalty";
  if (name == "dry_sequence_breakers") name = "dry-sequence-breaker";
  std::replace(name.begin(), name.end(), '_', '-');
  return MakeStatus(status.code(), "--" + name + message.substr(end));
}

// A shell passes '\n' on as two characters.
std::string WithControlCharacters(std::string_view text) {
  constexpr std::string_view kEscaped = "nrt\\";
  constexpr std::string_view kMeant = "\n\r\t\\";
  std::string result;
  for (size_t i = 0; i < text.size(); ++i) {
    const bool escape = text[i] == '\\' && i + 1 < text.size();
    const size_t kind = escape ? kEscaped.find(text[i + 1]) : kEscaped.npos;
    result += kind == kEscaped.npos ? text[i] : kMeant[kind];
    if (kind != kEscaped.npos) ++i;
  }
  return result;
}

}  // namespace

StatusOr<SamplingOptions> SamplingFlags::Defaults(SamplingOptions defaults) const {
  // The -1 of a count of recent tokens becomes kAllTokensSoFar.
  const auto take = []<typename Number>(const auto& given, Number* out) {
    if (given.has_value()) *out = static_cast<Number>(*given);
  };
  take(temperature, &defaults.temperature);
  take(top_k, &defaults.top_k);
  take(top_p, &defaults.top_p);
  take(min_p, &defaults.min_p);
  take(top_n_sigma, &defaults.top_n_sigma);
  take(typical_p, &defaults.typical_p);
  take(xtc_probability, &defaults.xtc_probability);
  take(xtc_threshold, &defaults.xtc_threshold);
  take(repeat_penalty, &defaults.repetition_penalty);
  take(presence_penalty, &defaults.presence_penalty);
  take(frequency_penalty, &defaults.frequency_penalty);
  take(repeat_last_n, &defaults.repeat_last_n);
  take(dry_multiplier, &defaults.dry.multiplier);
  take(dry_base, &defaults.dry.base);
  take(dry_allowed_length, &defaults.dry.allowed_length);
  take(dry_penalty_last_n, &defaults.dry.last_n);
  if (!dry_breakers.empty()) defaults.dry.breakers.clear();
  for (const std::string& breaker : dry_breakers) {
    if (breaker != "none") defaults.dry.breakers.push_back(WithControlCharacters(breaker));
  }
  KV_RETURN_IF_ERROR(AboutOption(defaults.Validate(/*vocab_size=*/1)));
  return defaults;
}

StatusOr<SamplingOptions> SamplingFlags::ToSamplingOptions(const SamplingOptions& defaults,
                                                           uint32_t vocab_size) const {
  KV_ASSIGN_OR_RETURN(SamplingOptions options, Defaults(defaults));
  for (const std::string& text : logit_bias) {
    KV_ASSIGN_OR_RETURN(const auto bias, ParseLogitBias(text));
    options.logit_bias.push_back(bias);
  }
  if (seed.has_value()) {
    options.seed = *seed;
  } else {
    std::random_device device;
    options.seed = (uint64_t{device()} << 32) | device();
  }
  for (const std::string& stop : stops) {
    if (stop.empty()) return InvalidArgument("--stop must not be empty");
    KV_RETURN_IF_ERROR(WithPrefix(ValidateUtf8(stop), "--stop"));
  }
  KV_RETURN_IF_ERROR(AboutOption(options.Validate(vocab_size)));
  return options;
}

}  // namespace kvasir
