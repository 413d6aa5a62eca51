#include "gpu/products.h"

#include "base/check.h"

namespace kvasir::gpu {
namespace {

struct QuantizedKernels {
  KernelId one_row, few_rows, some_rows, many_rows;
};

void LaunchFew(Device& device, KernelId one_row, KernelId few_rows, uint32_t panels,
               const ProductParams& params) {
  device.Launch(params.rows == 1 ? one_row : few_rows, panels * DivideUp(params.rows, kFewRows), 1,
                params);
}

void LaunchQuantized(Device& device, const QuantizedKernels& kernels, uint32_t panels,
                     const ProductParams& params) {
  if (params.rows <= kFewRows)
    return LaunchFew(device, kernels.one_row, kernels.few_rows, panels, params);
  // 32 rows and 4,096 outputs are only 16 blocks of `many_rows`, and an H200 has 132 multiprocessors.
  const uint32_t panel_groups = DivideUp(panels, kManyPanels);
  const uint32_t row_groups = DivideUp(params.rows, kManyRows);
  if (panel_groups * row_groups < device.multiprocessor_count()) {
    return device.Launch(kernels.some_rows, panels, row_groups, params);
  }
  device.Launch(kernels.many_rows, panel_groups, row_groups, params);
}

}  // namespace

void LaunchProducts(Device& device, WeightFormat format, const ProductParams& params) {
  using enum KernelId;
  const uint32_t panels =
      params.matrix[0].panels + params.matrix[1].panels + params.matrix[2].panels;
  switch (format) {
#define KVASIR_FLOAT_CASE(unused, F, ...) \
  case WeightFormat::k##F:                \
    return LaunchFew(device, one_row_##F, few_rows_##F, panels, params);
#define KVASIR_QUANTIZED_CASE(unused, F, ...)                                                 \
  case WeightFormat::k##F:                                                                    \
    return LaunchQuantized(device, {one_row_##F, few_rows_##F, some_rows_##F, many_rows_##F}, \
                           panels, params);
    KVASIR_WEIGHT_FORMATS(KVASIR_FLOAT_CASE, KVASIR_QUANTIZED_CASE, )
#undef KVASIR_FLOAT_CASE
#undef KVASIR_QUANTIZED_CASE
    case WeightFormat::kR8:
      KV_CHECK(format != WeightFormat::kR8);  // CheckGpuSupport refuses it.
  }
}

}  // namespace kvasir::gpu
