// CpuRelative: prepares the queries, keys and values of relative attention, before the scores.
//
// Relative attention has no RoPE. It learns the order of the tokens from short convolutions over keys
// and values, and from a bias of each score that depends on the distance between query and key.
// RelativeShape has the formulas.
//
// There are two phases: all products; then the convolutions and clips, one KV head of a row at a time.
// Thread: as CpuStep.
#ifndef KVASIR_MODEL_CPU_RELATIVE_H_
#define KVASIR_MODEL_CPU_RELATIVE_H_

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/attention/attention.h"
#include "model/cpu/blend.h"
#include "model/cpu/depth_mixer.h"

namespace kvasir {

class CpuRelative {
 public:
  // The buffers of CpuAttention.
  struct Operands {
    float* q;
    float* k;
    float* v;
    float* gates;
    const float* growth;  // The first row's factor of QueryGrowth, or null.
    size_t growth_stride;
  };
  // What a tile points to.
  struct TileRows {
    std::array<const float*, kMaxAttentionRows> factors;
    std::array<const float*, kMaxAttentionRows> sinks;
  };

  // All arguments must outlive this object.
  CpuRelative(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& states,
              const CpuDepthMixer& mixer, CpuStep& step);
  void LayOut(ScratchLayout& scratch);

  // Fills q, k, v and the gates. A barrier must follow before the part writes its result.
  void Project(int worker, const Attention& shape, const BoundPart& part, const Activations& input,
               const Operands& operands);
  // Gives `tile` the bias and the sinks of its `rows` of the batch, from `first_head` on.
  void Complete(const BoundPart& part, const uint32_t* rows, uint32_t first_head, TileRows& storage,
                AttentionTile& tile) const;
  const float* SinksOf(const Attention& shape, uint32_t row) const {
    return RowOf(sinks_, row, shape.head_count);
  }

 private:
  struct LayerWeights {
    Blend blend;                  // The heads of k, then those of v.
    std::vector<float> profiles;  // As in DistanceBias, divided by the scale of scores.
  };

  void Multiply(int worker, const Attention& shape, const BoundPart& part, const Activations& input,
                const Operands& operands);
  void PrepareHeads(const Attention& shape, const BoundPart& part, const Operands& operands,
                    uint32_t row, uint32_t kv_head) const;

  const ModelConfig& config_;
  StateStaging& states_;
  const CpuDepthMixer& mixer_;
  CpuStep& step_;
  std::vector<LayerWeights> layers_;
  float* factors_ = nullptr;     // [rows, heads, dim]
  float* sinks_ = nullptr;       // [rows, heads]
  float* token_taps_ = nullptr;  // [rows, 2 * kv_heads, taps]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RELATIVE_H_
