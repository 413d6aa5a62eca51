// The parameters of the kernels for attention, and the parts of a step's input that they read.
// Plain data, for the host and for kernels. Pointers are addresses of the device.
//
// The input is one array of words. Its parts refer to each other by the index of their first word.
#ifndef KVASIR_GPU_ATTENTION_PARAMS_H_
#define KVASIR_GPU_ATTENTION_PARAMS_H_

#include <cstddef>
#include <cstdint>

#include "gpu/row_params.h"
#include "kernels/attention/kv_type.h"

namespace kvasir::gpu {

inline constexpr uint32_t kNoPosition = UINT32_MAX;  // For the rows that fill up a graph.

// An array in the input.
struct InputList {
  uint32_t first;
  uint32_t count;
};

struct StepRow {
  uint32_t token;
  uint32_t position;
  uint32_t table;   // The sequence's block numbers, by position.
  uint32_t staged;  // With staged keys: those of the row's own unit.
  // The positions in the table of angles: that for the growth of queries, and those of M-RoPE.
  uint32_t growth, time, line, column;
};

// A unit of 16 staged keys that is complete, and where its quantized form goes.
struct CompleteUnit {
  uint32_t staged;
  uint32_t table;
  uint32_t position;
};

// Each chunk gives each head of a row a state, which is a softmax that is not divided yet. States
// must be merged from the first chunk to the last. So only a row's first piece merges its own.
struct AttendPiece {
  InputList members;  // The TileMembers, which all read the same KV here.
  uint32_t table;
  uint32_t begin, end;  // The members see only these positions, whose chunks the piece computes.
  uint32_t state;       // The first one that it writes, among those of each member.
  uint32_t merges;      // 1: it leaves one state for each member. 0: one for each chunk.
};

struct TileMember {
  uint32_t row;
  uint32_t position;
  uint32_t end;  // Of the positions that it sees. In an image, that may be the image's end.
  uint32_t first_state;
};

// Where the KV of one layer lies.
struct LayerKv {
  uint8_t* blocks;  // The layer's first K unit in block 0.
  size_t block_bytes;
  uint32_t head_bytes;  // From one KV head's K units to the next one's.
  uint32_t v_offset;    // From a KV head's K units to its V units.
  uint32_t k_unit_bytes;
  uint32_t v_unit_bytes;
  // Staged keys (int4): units of f16 keys, which belong to a sequence or to a part of the step.
  uint8_t* staged;
  size_t staged_bytes;
  uint32_t table_offset;  // From a sequence's first block table to that of the layer's group.
  uint32_t block_shift;   // A block has 2^block_shift tokens.
  KvType k_type;
  KvType v_type;
};

// What all kernels of a layer's attention know.
struct AttentionSite {
  const uint32_t* input;
  const StepRow* rows;
  LayerKv kv;
  uint8_t* queries;  // [rows][heads][query_bytes()]
  uint32_t heads;
  uint32_t kv_heads;
  uint32_t head_dim;

  // A query is floats. With r8, it is codes that zeros fill up, and then a RoundedQuery.
  constexpr uint32_t query_bytes() const {
    return kv.k_type == KvType::kR8 ? RoundUp(head_dim, 64) + 16 : head_dim * sizeof(float);
  }
};

struct RoundedQuery {
  float scale;
  int32_t start;  // Sums begin with this, which cancels the 128 that stored keys have.
};

// The shared memory in which a warp rearranges a head.
constexpr uint32_t HeadRoomFloats(uint32_t head_dim) {
  return DivideUp(head_dim, 256) * kRoomFloats;
}

// Bias, norm and RoPE of each head; K and V go to their blocks. A warp for each row (x) and head (y).
struct PrepareHeadsParams {
  AttentionSite site;
  const uint32_t* sources;  // The step's row for each row; null: the same.
  const float* products;    // [rows][stride], which begin with the queries.
  uint32_t stride;
  uint32_t query_stride;  // From one head to the next.
  uint32_t k_column, v_column;
  uint32_t kept_heads;  // The KV heads, or 0 if the layer reads those of another.
  bool normalizes_values;
  const float* biases[3];  // For q, k and v; null: none.
  const float* norms[2];   // For q and k; null: none.
  const float* angles;     // [positions][position_floats]: cosines, then sines.
  const float* factors;    // Likewise, the factor of the queries; null: none.
  uint32_t position_floats;
  uint32_t rope_dim;
  RopePairing pairing;
  uint32_t line_pairs, column_pairs;  // As in ImageInput.
  float epsilon;
};

// A block for each complete unit (x) and KV head (y). The launch may have more units than the step.
struct QuantizeKeysParams {
  AttentionSite site;
  const InputList* units;
};

// A softmax that is not divided yet. Without tokens, it has the maximum -infinity and the sum 0.
struct Softmax {
  float max, sum;
};

struct States {
  float* values;       // [states][heads][head_dim] The weighted sums.
  Softmax* softmaxes;  // [states][heads]
};

// A block for each piece, KV head and band of its query heads. The launch may have more pieces than
// the step.
struct AttendParams {
  AttentionSite site;
  const InputList* pieces;
  States states;
  uint32_t band_heads;
  uint32_t window;  // 0: all.
  float scale;
  float cap;  // 0: none.
};

// KV streams through shared memory in slices of 16 strips. The gap behind a strip avoids bank conflicts.
inline constexpr uint32_t kStrips = kChunkTokens / kUnitTokens;
constexpr uint32_t StripBytes(KvType k_type, KvType v_type) {
  const bool has_scales = k_type != KvType::kF16 || v_type != KvType::kF16;
  return 1024 + (has_scales ? 64 : 0) + 16;
}

// What a kernel for attention keeps in shared memory.
struct AttendShape {
  uint32_t queries;  // For each warp.
  uint32_t slots;    // For slices.

  static constexpr uint32_t kTensorQueries = 16;
  static constexpr uint32_t kMaxWarps = 8;
  constexpr bool uses_tensor_cores() const { return queries == kTensorQueries; }

  // Behind its queries, a warp has their sums of values on the tensor cores. Otherwise it has their
  // scores, and 16-bit coefficients for int8 and int4.
  constexpr uint32_t warp_bytes(const AttentionSite& site) const {
    const uint32_t floats = uses_tensor_cores() ? RoundUp(site.head_dim, 32) : kChunkTokens;
    return queries * (site.query_bytes() + floats * sizeof(float)) + (queries == 1 ? 512 : 0);
  }
  constexpr uint32_t ring_bytes(const AttentionSite& site) const {
    return slots * kStrips * StripBytes(site.kv.k_type, site.kv.v_type);
  }
};
inline constexpr AttendShape kOneQuery = {1, 4}, kTwoQueries = {2, 4}, kEightQueries = {8, 3};
inline constexpr AttendShape kTensorQueries = {AttendShape::kTensorQueries, 3};

// Merges each head's states, and writes the results. A block for each row (x) and run of heads (y).
struct CollectParams {
  const uint32_t* input;
  const InputList* rows;  // For each row, an InputList of its states. Later rows get zeros.
  States states;
  Activations to;
  uint32_t head_dim;
  uint32_t block_heads;  // A multiple of 256 columns, or all heads.
  KvType v_type;
  const float* sinks;  // Null: none.
  struct Gates {
    const float* first;       // Null: none.
    const uint32_t* sources;  // The row of the gates for each row; null: the same.
    uint32_t row_stride, head_stride;
    bool is_one_for_head;
  } gates;

  constexpr uint32_t warps() const { return block_heads < kRowWarps ? block_heads : kRowWarps; }
  constexpr uint32_t shared_bytes() const {
    return (block_heads * head_dim + warps() * kRoomFloats) * sizeof(float);
  }
};

constexpr uint32_t FirstSeen(uint32_t position, uint32_t window) {
  return window != 0 && position >= window ? position - window + 1 : 0;
}

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_ATTENTION_PARAMS_H_
