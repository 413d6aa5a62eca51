#include "model/layers/short_convolution.h"

namespace kvasir {

Status ShortConvolution::Check(uint32_t /*context_length*/) const {
  KV_RETURN_IF_ERROR(CheckWidth("width of a convolution", width));
  return CheckTaps(taps);
}

void ShortConvolution::ListTensors(uint32_t d_model, TensorList& list) const {
  list.Fused(kInput, {{kGateBefore, width}, {kGateAfter, width}, {kInput, width}}, d_model);
  list.Vectors(kConvolution, width, taps);
  list.Matrix(kOutput, d_model, width);
}

PartCost ShortConvolution::Cost(uint32_t d_model) const {
  const uint64_t keeping = uint64_t{3} * width * d_model + State().macs();
  return {.matrix_macs = keeping + uint64_t{width} * d_model, .keeping_macs = keeping};
}

std::vector<ModelSetting> ShortConvolution::Settings() const {
  return {{"convolution_width", width}, {"convolution_taps", taps}};
}

std::vector<Phrase> ShortConvolution::Describe() const {
  return {{"recurrent", fmt::format("gated convolution over {} tokens", taps)}};
}

}  // namespace kvasir
