#include "kernels/rows/encoder_ops.h"

#include "base/check.h"
#include "kernels/rows/table.h"

namespace kvasir {

void LayerNorm(std::span<const float> x, std::span<const float> weight, float eps,
               std::span<float> out) {
  KV_CHECK_GT(x.size(), 0u);
  KV_CHECK_EQ(weight.size(), x.size());
  KV_CHECK_EQ(out.size(), x.size());
  const RowOpsTable& ops = ActiveRowOps();
  ops.center(x.data(), out.data(), x.size());
  ops.rms_norm(out.data(), weight.data(), eps, out.data(), x.size());
}

void Activate(EncoderActivation function, std::span<float> x) {
  const RowOpsTable& ops = ActiveRowOps();
  if (function == EncoderActivation::kTanh) return ops.soft_cap(x.data(), 1, x.size());
  if (function == EncoderActivation::kRelu) return Clamp(x, 0, __builtin_inff(), x);
  const auto apply = function == EncoderActivation::kGeluTanh ? ops.gelu_tanh
                     : function == EncoderActivation::kGelu   ? ops.gelu
                                                              : ops.silu;
  apply(x.data(), x.size());
}

void Multiply(std::span<float> x, std::span<const float> y) {
  KV_CHECK_EQ(x.size(), y.size());
  ActiveRowOps().multiply(x.data(), y.data(), x.size());
}

void Clamp(std::span<const float> x, float low, float high, std::span<float> out) {
  KV_CHECK_EQ(x.size(), out.size());
  ActiveRowOps().clamp(x.data(), low, high, out.data(), x.size());
}

void AttendInText(const TextTile& tile) { ActiveRowOps().attend_in_text(tile); }

}  // namespace kvasir
