// GpuAttention: launches the kernels of the Attention parts (model/layers/attention.h), which also
// store their KV.
#ifndef KVASIR_MODEL_GPU_ATTENTION_H_
#define KVASIR_MODEL_GPU_ATTENTION_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>
#include <vector>

#include "gpu/kernel_list.h"
#include "kv/layout.h"
#include "model/batch.h"
#include "model/config/model_config.h"
#include "model/gpu/attention_pieces.h"
#include "model/gpu/step.h"
#include "model/scratch_layout.h"
#include "model/step_counters.h"
#include "model/weights.h"

namespace kvasir {

// Where the KV of one group lies on the device.
struct GpuKvGroup {
  std::byte* blocks = nullptr;
  size_t block_bytes = 0;
  // Staged keys: an f16 unit for each SequenceId (its newest keys), then those that a step passes.
  std::byte* staged = nullptr;
  size_t staged_bytes = 0;  // Size of one unit in all layers.
};

class GpuAttention {
 public:
  // The settings that it applies (support.h).
  static constexpr std::string_view kSettings[] = {"head_count",
                                                   "kv_head_count",
                                                   "head_dim",
                                                   "window",
                                                   "rope_dim",
                                                   "rope_pairing",
                                                   "rope_base",
                                                   "rope_factor",
                                                   "yarn_original_context",
                                                   "yarn_beta_fast",
                                                   "yarn_beta_slow",
                                                   "rope_divisors",
                                                   "rope_magnitude",
                                                   "attention_scale",
                                                   "attention_cap",
                                                   "qk_norm",
                                                   "qkv_bias",
                                                   "fused_qkv",
                                                   "query_growth_rate",
                                                   "query_growth_period"};

  struct Scratch {
    float* q = nullptr;  // [rows, q_width]
    float* k = nullptr;  // [rows, kv_width]
    float* v = nullptr;
    float* states = nullptr;     // [states][heads][StateFloats]
    std::byte* plans = nullptr;  // For each Plan: gpu::RowStates, then gpu::AttendPiece.
  };

  // All references must outlive this object. `kv` has an entry for each group.
  GpuAttention(const ModelConfig& config, const KvLayout& layout, std::span<const GpuKvGroup> kv,
               GpuStep& step)
      : config_(config), layout_(layout), kv_(kv), step_(step) {}
  static Scratch LayOut(const ModelConfig& config, const StepLimits& limits, ScratchLayout& layout);
  void set_scratch(const Scratch& scratch) { scratch_ = scratch; }
  Status AllocateOnHost(const StepLimits& limits);

  // Divides the step's attention into pieces, and queues their copies to the device.
  void Send(const Batch& batch);

  // Stores the KV of the step's activations, and adds the part's result to the stream.
  void Launch(uint32_t rows, const Attention& shape, const BoundPart& part);

  // Adds the bytes of KV that the kernels of all layers read and write by their construction.
  void Count(const Batch& batch, StepCounters& counters) const;

 private:
  // The pieces of all layers that have the same window and heads.
  struct Plan {
    const Attention* shape;
    PieceLimits limits;
    size_t offset;            // In Scratch::plans and host_plans_.
    uint64_t read_units = 0;  // In the last step.
  };

  const Plan& PlanOf(const Attention& shape) const;
  gpu::LayerKv KvOf(const Attention& shape, uint32_t layer) const;
  void PrepareHeads(uint32_t rows, const Attention& shape, const BoundPart& part,
                    const gpu::LayerKv& kv);
  void Attend(uint32_t rows, const Attention& shape, const gpu::LayerKv& kv);

  const ModelConfig& config_;
  const KvLayout& layout_;
  const std::span<const GpuKvGroup> kv_;
  GpuStep& step_;
  Scratch scratch_;
  std::vector<Plan> plans_;
  gpu::Device::Memory host_plans_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_H_
