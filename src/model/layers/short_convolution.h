// ShortConvolution: the recurrent kind of part that mixes each channel of the last few tokens,
// between two gates.
//
//   a, b, u = h Win;  result = (b * convolution(a * u)) Wo
//
// layers/part.h says what the methods are for. Source: LFM2 technical report, arXiv:2511.23404.
#ifndef KVASIR_MODEL_LAYERS_SHORT_CONVOLUTION_H_
#define KVASIR_MODEL_LAYERS_SHORT_CONVOLUTION_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/state_shape.h"
#include "model/layers/statements.h"

namespace kvasir {

struct ShortConvolution {
  static constexpr std::string_view kKind = "short convolution";
  // The two gates and kInput are the rows of one matrix.
  enum Role : uint32_t { kInput, kConvolution, kOutput, kGateBefore, kGateAfter };
  static constexpr TensorName kTensorNames[] = {
      {"shortconv.in_proj.weight"},
      {"shortconv.conv.weight"},
      {"shortconv.out_proj.weight"},
  };

  uint32_t width = 0;
  uint32_t taps = 0;

  Status Check(uint32_t context_length) const;
  void ListTensors(uint32_t d_model, TensorList& list) const;
  std::optional<KeptKv> Kept() const { return std::nullopt; }
  StateShape State() const { return {width, taps}; }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_SHORT_CONVOLUTION_H_
