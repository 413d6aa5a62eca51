// CpuRelative: prepares the queries, keys and values of relative attention, before the scores.
//
// Relative attention has no RoPE. It learns the order of the tokens from short convolutions over keys
// and values, and from a bias of each score that depends on the distance between query and key.
// RelativeShape in model/layers/attention.h has the formulas.
//
// There are two phases, with a barrier after each. The first computes all projections. The second
// applies the convolutions, and clips heads whose norm exceeds a limit.
// Thread: all workers call Project together (CpuStep). Afterwards any may call the const methods.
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
  // The buffers of CpuAttention, with one row for each token of the step.
  struct Operands {
    float* q;
    float* k;
    float* v;
    float* gates;
    // The factor by which queries grow with the position (QueryGrowth), for the first row. It is
    // null if the model has none.
    const float* growth;
    size_t growth_stride;  // Floats from one row's factor to the next.
  };
  // Storage for the pointers that AddBiasAndSinks gives to a tile, by the tile's row.
  struct TileRows {
    std::array<const float*, kMaxAttentionRows> factors;
    std::array<const float*, kMaxAttentionRows> sinks;
  };

  // `parts` are all sublayers that this process runs. `states` keeps the convolutions' inputs
  // between steps. `mixer` has the inputs for keys and values if RelativeShape::own_inputs is set.
  // All arguments must outlive this object.
  CpuRelative(const ModelConfig& config, std::span<const BoundPart> parts, StateStaging& states,
              const CpuDepthMixer& mixer, CpuStep& step);
  // Takes the buffers, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);

  // Fills q, k, v and the gates of `operands` from `input`, the normalized residual stream. `shape`
  // is the operation of the sublayer `part`, which has the weights. Project returns while other
  // workers may still save the convolutions' inputs. So a barrier must follow before the sublayer
  // writes its result, which uses the same memory.
  void Project(int worker, const Attention& shape, const BoundPart& part, const Activations& input,
               const Operands& operands);
  // Points `tile`, the attention kernel's input, to the distance bias and the attention sinks of
  // its rows, from the query head `first_head` on. `rows` [tile.row_count] has their numbers in the
  // step. `storage` must outlive the tile. REQUIRES: the last Project was for `part`.
  void AddBiasAndSinks(const BoundPart& part, const uint32_t* rows, uint32_t first_head,
                       TileRows& storage, AttentionTile& tile) const;
  // [shape.head_count] The row's attention sinks from the last Project. A sink is a further score
  // in a head's softmax that belongs to no token.
  const float* SinksOf(const Attention& shape, uint32_t row) const {
    return RowOf(sinks_, row, shape.head_count);
  }

 private:
  struct LayerWeights {
    Blend blend;                  // The convolutions of the heads of k, and then of those of v.
    std::vector<float> profiles;  // DistanceBias::profiles, divided by Attention::scale.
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
  float* factors_ = nullptr;  // [rows, heads, dim] A score's bias is factors . profile[distance].
  float* sinks_ = nullptr;    // [rows, heads]
  float* token_taps_ = nullptr;  // [rows, 2 * kv_heads, taps] Taps that depend on the token.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_RELATIVE_H_
