#include "model/gpu/attention_kernels.h"

#include <algorithm>
#include <bit>

namespace kvasir {
namespace {

using gpu::DivideUp;

// `waves` says how often the pieces of a step should fill the device.
AttentionKernels::Attend AttendKernel(const Attention& shape, KvTypes types, gpu::AttendShape own,
                                      uint32_t warps, uint32_t waves, gpu::Device& device) {
  gpu::AttentionSite site = {};
  site.kv.k_type = types.k;
  site.kv.v_type = types.v;
  site.head_dim = shape.head_dim;
  warps =
      std::min(warps, (device.max_shared_bytes() - own.ring_bytes(site)) / own.warp_bytes(site));
  const uint32_t shared_bytes = own.ring_bytes(site) + warps * own.warp_bytes(site);
  const uint32_t queries = warps * own.queries, bands = DivideUp(shape.group(), queries);
  const uint32_t blocks = shape.kv_head_count * bands;
  const uint32_t side_by_side =
      device.multiprocessor_count() * (device.max_shared_bytes() / shared_bytes);

  std::string name =
      fmt::format("attend_{}_{}_{}", KvTypeName(types.k), KvTypeName(types.v), own.queries);
  if (types == KvTypes{} && shape.head_dim <= 64) name += "_short";
  if (own.uses_tensor_cores() && shape.cap != 0.0) name += "_capped";
  return {.kernel = device.Require<gpu::AttendParams>(name),
          .warps = warps,
          .shared_bytes = shared_bytes,
          .band_heads = DivideUp(shape.group(), bands),
          .blocks = blocks,
          .tile_rows = std::max(queries / shape.group(), 1u),
          .shares = std::max(waves * side_by_side / blocks, 1u)};
}

}  // namespace

AttentionKernels::AttentionKernels(const Attention& shape, KvTypes types, gpu::Device& device) {
  constexpr uint32_t kMinWarps = 4, kMaxWarps = gpu::AttendShape::kMaxWarps;
  const uint32_t channels = std::bit_ceil(std::max(shape.head_dim, 128U));
  prepare = device.Require<gpu::PrepareHeadsParams>(fmt::format("prepare_heads_{}", channels));
  collect = device.Require<gpu::CollectParams>(fmt::format("collect_{}", channels));
  if (IsStaged(types.k)) quantize = device.Require<gpu::QuantizeKeysParams>("quantize_keys");

  // With int8 or int4, a warp always has one query.
  const bool is_r8 = types.k == KvType::kR8, has_tiles = is_r8 || types == KvTypes{};
  const gpu::AttendShape few =
      has_tiles && shape.group() > kMinWarps ? gpu::kTwoQueries : gpu::kOneQuery;
  const gpu::AttendShape many = is_r8       ? gpu::kTensorQueries
                                : has_tiles ? gpu::kEightQueries
                                            : gpu::kOneQuery;
  const uint32_t few_warps = std::clamp(DivideUp(shape.group(), few.queries), kMinWarps, kMaxWarps);
  attend = {
      AttendKernel(shape, types, few, few_warps, /*waves=*/2, device),
      AttendKernel(shape, types, many, has_tiles ? kMinWarps : kMaxWarps, /*waves=*/1, device)};
}

}  // namespace kvasir
