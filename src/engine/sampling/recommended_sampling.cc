#include "engine/sampling/recommended_sampling.h"

#include <algorithm>
#include <optional>
#include <string>
#include <vector>

namespace kvasir {
namespace {

std::vector<TokenId> SuppressedTokens(const GgufFile& file) {
  const StatusOr<GgufNumbers> ids = file.GetNumbers("tokenizer.ggml.suppress_tokens");
  std::vector<TokenId> tokens;
  for (uint64_t i = 0; ids.ok() && i < ids->size(); ++i) {
    const int64_t id = ids->Int(i);
    if (id >= 0 && id <= INT32_MAX) tokens.push_back(TokenId{static_cast<int32_t>(id)});
  }
  std::ranges::sort(tokens);
  tokens.erase(std::unique(tokens.begin(), tokens.end()), tokens.end());
  return tokens;
}

}  // namespace

SamplingOptions RecommendedSampling(const GgufFile& file) {
  SamplingOptions sampling = UsualSampling();
  bool recommends = false;
  const auto take = [&]<typename Number>(const char* name, double low, double high, Number* out) {
    const std::string key = fmt::format("general.sampling.{}", name);
    std::optional<double> value = file.FindFloat(key);
    if (const std::optional<uint64_t> whole = file.FindUint(key))
      value = static_cast<double>(*whole);
    if (!value.has_value() || !(*value >= low && *value <= high)) return;
    *out = static_cast<Number>(*value);
    recommends = true;
  };
  take("temp", 0.0, 2.0, &sampling.temperature);
  take("top_k", 0.0, INT32_MAX, &sampling.top_k);
  take("top_p", 1e-9, 1.0, &sampling.top_p);
  take("typical_p", 1e-9, 1.0, &sampling.typical_p);
  take("xtc_probability", 0.0, 1.0, &sampling.xtc_probability);
  take("xtc_threshold", 0.0, 1.0, &sampling.xtc_threshold);
  take("penalty_repeat", 0.01, 100.0, &sampling.repetition_penalty);
  take("penalty_last_n", 0.0, INT32_MAX, &sampling.repeat_last_n);
  if (recommends) sampling.min_p = 0.0f;
  take("min_p", 0.0, 1.0, &sampling.min_p);
  sampling.suppressed = SuppressedTokens(file);
  return sampling;
}

}  // namespace kvasir
