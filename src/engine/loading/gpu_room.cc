#include "engine/loading/gpu_room.h"

#include <algorithm>

#include "base/byte_size.h"
#include "engine/draft/window_source.h"
#include "engine/loading/kv_size.h"
#include "model/draft/draft_head.h"
#include "model/gpu/runner.h"
#include "model/gpu/support.h"

namespace kvasir {
namespace {

// For a desktop and the driver, unless a single sequence needs it.
constexpr uint64_t kLeastLeftBytes = uint64_t{1} << 30;

StatusOr<uint64_t> DraftModelBytes(const LoadedModelOptions& options, gpu::Device& device) {
  const ModelConfig& config = *options.draft;
  KV_RETURN_IF_ERROR(WithPrefix(CheckGpuSupport(config), "the draft model"));
  const WindowSizes windows(config, options.max_sequences, ProfileOf(device.card()));
  const GpuModel model = {config, *options.draft_outline, GpuWeights(), device};
  return GpuWeights::Bytes(config, model.weights) + windows.kv_bytes() +
         GpuModelRunner::ScratchBytes(model, windows.layout, windows.count, windows.limits,
                                      windows.tokens);
}

// Without its blocks. Its runner has a single layer, or few rows, but the same buffers as the model's.
uint64_t DraftHeadBytes(const ModelConfig& config, const LoadedModelOptions& options,
                        uint64_t model_scratch_bytes) {
  const uint64_t projection_floats = uint64_t{4} * options.limits.max_rows * config.d_model;
  return options.head->weight_bytes() + model_scratch_bytes + projection_floats * sizeof(float);
}

}  // namespace

StatusOr<uint64_t> GpuRoomForKv(const GgufFile& file, const ModelConfig& config,
                                const LoadedModelOptions& options, gpu::Device& device) {
  KV_RETURN_IF_ERROR(CheckGpuSupport(config));
  const KvLayout layout = KvLayoutFor(config, options.block_tokens, options.kv_types);
  KV_RETURN_IF_ERROR(layout.Validate());
  const bool shares_memory = device.card().is_integrated && options.host_bytes.has_value();
  const uint64_t free = shares_memory ? *options.host_bytes : device.free_bytes();
  const Weights outline = Weights::Outline(file, config);
  const auto longest = static_cast<uint32_t>(std::min<uint64_t>(
      config.context_length, free / layout.block_bytes(0) * layout.block_tokens));
  const uint64_t scratch = GpuModelRunner::ScratchBytes(
      {config, outline, GpuWeights(), device}, layout,
      options.max_sequences + options.held_prefixes, options.limits, longest);
  uint64_t weights = GpuWeights::Bytes(config, outline);
  if (options.head != nullptr) weights += DraftHeadBytes(config, options, scratch);
  if (options.draft != nullptr) {
    KV_ASSIGN_OR_RETURN(const uint64_t draft, DraftModelBytes(options, device));
    weights += draft;
  }
  const KvNeeds kv = KvNeedsOf(options, config, layout);
  const auto with_head = [&](uint64_t bytes) {
    return static_cast<uint64_t>(static_cast<double>(bytes) * (1 + kv.head_share));
  };
  const uint64_t least_kv = std::max(options.kv_bytes, with_head(kv.least_bytes));
  const uint64_t needed = weights + scratch + least_kv;
  if (needed > free) {
    const bool has_draft = options.head != nullptr || options.draft != nullptr;
    return ResourceExhausted(
        "{} has {} free, and this model needs {}: {} for weights{}, {} for computing and {} for "
        "KV; give {} or use --device cpu",
        device.name(), ShownBytes(free), ShownBytes(needed), ShownBytes(weights),
        has_draft ? " and its draft" : "", ShownBytes(scratch), ShownBytes(least_kv),
        weights + scratch < free ? "a smaller --kv-memory or --ctx"
                                 : "a smaller quantization of it");
  }
  const uint64_t spare = free - weights - scratch;
  const uint64_t room = shares_memory
                            ? std::min(spare - spare / 10, free / 2)
                            : spare - std::min(spare, std::max(spare / 10, kLeastLeftBytes));
  return std::max(static_cast<uint64_t>(static_cast<double>(room) / (1 + kv.head_share)),
                  kv.least_bytes);
}

}  // namespace kvasir
