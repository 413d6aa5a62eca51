#include "gpu/products.h"

#include "base/check.h"

namespace kvasir::gpu {
namespace {

KernelId KernelFor(WeightFormat format, uint32_t rows) {
  switch (format) {
#define KVASIR_QUANTIZED_CASE(unused, F, ...)          \
  case WeightFormat::k##F:                             \
    return rows == 1          ? KernelId::one_row_##F  \
           : rows <= kFewRows ? KernelId::few_rows_##F \
                              : KernelId::many_rows_##F;
#define KVASIR_FLOAT_CASE(unused, F, ...) \
  case WeightFormat::k##F:                \
    return KernelId::floats_##F;
    KVASIR_WEIGHT_FORMATS(KVASIR_FLOAT_CASE, KVASIR_QUANTIZED_CASE, )
#undef KVASIR_FLOAT_CASE
#undef KVASIR_QUANTIZED_CASE
  }
  KV_CHECK(false);
  return KernelId::kCount;
}

}  // namespace

void LaunchProducts(Device& device, WeightFormat format, const ProductParams& params) {
  const uint32_t panels =
      params.matrix[0].panels + params.matrix[1].panels + params.matrix[2].panels;
  const KernelId kernel = KernelFor(format, params.rows);
  if (!IsQuantized(format)) {
    device.Launch(kernel, panels, DivideUp(params.rows, kFloatRows), params);
  } else if (params.rows <= kFewRows) {
    device.Launch(kernel, panels, 1, params);
  } else {
    device.Launch(kernel, DivideUp(panels, kManyPanels), DivideUp(params.rows, kManyRows), params);
  }
}

}  // namespace kvasir::gpu
