#include "gpu/products.h"

#include <algorithm>
#include <cstdlib>

#include "gpu/matrices.h"

namespace kvasir::gpu {
namespace {

template <typename T>
struct Named {
  const char* name;
  T tiling;
};
#define KVASIR_TILING(unused, name, blocks, ...) {#name, {__VA_ARGS__}},
constexpr Named<Tiling> kQuantizedTilings[] = {KVASIR_QUANTIZED_TILINGS(KVASIR_TILING, )};
constexpr Named<Tiling> kTunedTilings[] = {KVASIR_TUNED_TILINGS(KVASIR_TILING, )};
constexpr Named<Tiling> kFloatTilings[] = {KVASIR_FLOAT_TILINGS(KVASIR_TILING, )};
#undef KVASIR_TILING
#define KVASIR_TILING(unused, name, ...) {#name, {__VA_ARGS__}},
constexpr Named<HopperTiling> kHopperTilings[] = {KVASIR_HOPPER_TILINGS(KVASIR_TILING, )};
#undef KVASIR_TILING
#define KVASIR_FORMAT(unused, name) WeightFormat::k##name,
constexpr WeightFormat kTunedFormats[] = {KVASIR_TUNED_FORMATS(KVASIR_FORMAT, )};
#undef KVASIR_FORMAT

uint32_t SharesOf(const Products::Variant& variant, const Matrix& weights, uint32_t rows) {
  return DivideUp(weights.panels, variant.panels) * DivideUp(rows, variant.rows);
}

}  // namespace

Products::Products(Device& device, WeightFormat format, uint32_t max_rows) : device_(&device) {
  const auto add = [&](std::string_view family, std::string_view name, Variant variant) {
    if (variant.shared_bytes > device.max_shared_bytes()) return;
    if (variant.rows > 8 && variant.rows / 2 >= max_rows) return;
    variant.kernel =
        device.Require<ProductParams>(fmt::format("{}_{}_{}", family, TraitsOf(format).name, name));
    variants_.push_back(variant);
  };
  const auto add_all = [&](std::span<const Named<Tiling>> tilings) {
    const SlabShape shape = SlabShapeOf(format);
    for (const auto& [name, tiling] : tilings) {
      add("multiply", name,
          {{},
           tiling.block_panels(),
           tiling.block_tiles() * shape.tile_rows,
           tiling.threads() / 32,
           tiling.shared_bytes(shape),
           false});
    }
  };
  IsQuantized(format) ? add_all(kQuantizedTilings) : add_all(kFloatTilings);
  if (std::ranges::count(kTunedFormats, format) != 0) add_all(kTunedTilings);
  if (format != WeightFormat::kR8 || !device.card().is_hopper) return;
  for (const auto& [name, tiling] : kHopperTilings) {
    add("hopper", name,
        {{},
         tiling.block_panels(),
         tiling.rows,
         tiling.threads() / 32,
         tiling.shared_bytes(),
         true});
  }
}

const Products::Variant& Products::Choose(const Matrix& weights, uint32_t rows,
                                          uint32_t count) const {
  const auto time = [&](const Variant& variant) {
    const double outputs = variant.panels * kPanelOutputs;
    const double cycles =
        100 + outputs * variant.rows / (variant.persists ? 14 : 6) + (outputs + variant.rows) * 3;
    return DivideUp(count * SharesOf(variant, weights, rows), device_->multiprocessor_count()) *
           cycles;
  };
  return *std::ranges::min_element(variants_, {}, time);
}

void Products::Launch(const Variant& variant, const Matrix& weights, Activations x, float* out,
                      uint32_t out_stride, const ExpertGroups& groups) const {
  uint32_t blocks = groups.max_count *
                    SharesOf(variant, weights, groups.list == nullptr ? x.rows : groups.max_rows);
  if (variant.persists) {
    const uint32_t side_by_side = device_->max_shared_bytes() / (variant.shared_bytes + 1024);
    blocks = std::min(blocks, std::max(side_by_side, 1u) * device_->multiprocessor_count());
  }
  device_->Launch(
      variant.kernel, {blocks, 1, variant.warps, variant.shared_bytes},
      {weights, TilesFor(InputFormOf(weights.format), x), out, out_stride, x.rows, groups, 0});
}

}  // namespace kvasir::gpu
