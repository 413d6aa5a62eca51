// Reads the keys about scaled RoPE. For the files of architectures.
#ifndef KVASIR_MODEL_CONFIG_ROPE_SCALING_H_
#define KVASIR_MODEL_CONFIG_ROPE_SCALING_H_

#include <cstdint>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"
#include "model/layers/rope.h"

namespace kvasir {

// For Architecture::rope_tensors: the tensor that ReadRopeScaling applies.
inline constexpr std::string_view kRopeDivisorsTensor[] = {"rope_freqs.weight"};

// Reads the keys `<architecture>.rope.scaling.*` (and the old `rope.scale_linear`) and the tensor
// `rope_freqs.weight` into `rope`: factor, YaRN, magnitude, divisors.
// kInvalidArgument for keys that contradict each other, values that are not positive numbers, and a
// tensor of another shape; kUnimplemented for scalings that rope.h does not know.
//
// The type is none, linear or yarn; linear if there is only a factor. The magnitude is attn_factor.
// For yarn it is multiplied by yarn_attn_factor or, if that is absent, by YarnMagnitude(factor).
// With `log_multiplier`, the file may have yarn_log_multiplier, which YarnMagnitude takes.
// REQUIRES: rope.base and rope.dim are set.
Status ReadRopeScaling(const GgufFile& file, std::string_view architecture, RopeConfig& rope,
                       bool log_multiplier = false);

// Whether `value` is the inverse of YaRN's magnitude. Converters write two settings as
// yarn_attn_factor: attention_factor, which replaces the magnitude, and attn_factor, which Transformers
// ignores. Releases give the latter this value, so such a yarn_attn_factor counts as absent.
bool IsInverseOfYarnMagnitude(double value, double factor);

// If the file has a sliding window, gives it to the layers of its pattern (ReadWindowPattern, with
// `period`). Their RoPE loses its scaling and divisors, and gets the base `rope.freq_base_swa`.
// REQUIRES: every layer has attention.
Status UseUnscaledWindows(const GgufFile& file, uint32_t period, ModelConfig& config);

// M-RoPE's sections, from `rope.dimension_sections`. If the key is absent or damaged, they are those of
// the family's releases, which the caller gives: text does not need them, so that is no error.
ImageInput ReadRopeSections(const GgufFile& file, std::string_view architecture,
                            uint32_t line_pairs, uint32_t column_pairs);

// The values of a tensor of RoPE divisors: [rope.dim / 2] float32, each positive and finite.
StatusOr<std::vector<float>> ReadRopeDivisors(const GgufTensor& tensor, const RopeConfig& rope);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ROPE_SCALING_H_
