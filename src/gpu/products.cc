#include "gpu/products.h"

#include <algorithm>
#include <cstdlib>

#include "gpu/matrices.h"

namespace kvasir::gpu {
namespace {

struct NamedTiling {
  const char* name;
  Tiling tiling;
};
#define KVASIR_TILING(unused, name, blocks, ...) {#name, {__VA_ARGS__}},
constexpr NamedTiling kQuantizedTilings[] = {KVASIR_QUANTIZED_TILINGS(KVASIR_TILING, )};
constexpr NamedTiling kTunedTilings[] = {KVASIR_TUNED_TILINGS(KVASIR_TILING, )};
constexpr NamedTiling kFloatTilings[] = {KVASIR_FLOAT_TILINGS(KVASIR_TILING, )};
#undef KVASIR_TILING
#define KVASIR_FORMAT(unused, name) WeightFormat::k##name,
constexpr WeightFormat kTunedFormats[] = {KVASIR_TUNED_FORMATS(KVASIR_FORMAT, )};
#undef KVASIR_FORMAT

uint32_t SharesOf(const Products::Variant& variant, const Matrix& weights, uint32_t rows) {
  return DivideUp(weights.panels, variant.panels) * DivideUp(rows, variant.rows);
}

}  // namespace

Products::Products(Device& device, WeightFormat format, uint32_t max_rows) : device_(&device) {
  const SlabShape shape = SlabShapeOf(format);
  const auto add_all = [&](std::span<const NamedTiling> tilings) {
    for (const auto& [name, tiling] : tilings) {
      const uint32_t rows = tiling.block_tiles() * shape.tile_rows;
      if (tiling.shared_bytes(shape) > device.max_shared_bytes()) continue;
      if (rows > 8 && rows / 2 >= max_rows) continue;
      variants_.push_back({device.Require<ProductParams>(
                               fmt::format("multiply_{}_{}", TraitsOf(format).name, name)),
                           tiling.block_panels(), rows, tiling.threads() / 32,
                           tiling.shared_bytes(shape)});
    }
  };
  IsQuantized(format) ? add_all(kQuantizedTilings) : add_all(kFloatTilings);
  if (std::ranges::count(kTunedFormats, format) != 0) add_all(kTunedTilings);
}

const Products::Variant& Products::Choose(const Matrix& weights, uint32_t rows,
                                          uint32_t count) const {
  const auto time = [&](const Variant& variant) {
    const double outputs = variant.panels * kPanelOutputs;
    const double cycles = 100 + outputs * variant.rows / 6 + (outputs + variant.rows) * 3;
    return DivideUp(count * SharesOf(variant, weights, rows), device_->multiprocessor_count()) *
           cycles;
  };
  return *std::ranges::min_element(variants_, {}, time);
}

void Products::Launch(const Variant& variant, const Matrix& weights, Activations x, float* out,
                      uint32_t out_stride, const ExpertGroups& groups) const {
  const uint32_t blocks =
      groups.max_count *
      SharesOf(variant, weights, groups.list == nullptr ? x.rows : groups.max_rows);
  device_->Launch(
      variant.kernel, {blocks, 1, variant.warps, variant.shared_bytes},
      {weights, TilesFor(InputFormOf(weights.format), x), out, out_stride, x.rows, groups});
}

}  // namespace kvasir::gpu
