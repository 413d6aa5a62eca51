// What a thread block of attention computes, how its KV arrives, and how chunks are merged.
// kernels/attention/attention.h has the order of all sums.
#ifndef KVASIR_GPU_KERNELS_ATTEND_BLOCK_H_
#define KVASIR_GPU_KERNELS_ATTEND_BLOCK_H_

#include "gpu/kernels/heads.h"

namespace kvasir::gpu {

__device__ inline int32_t Smaller(int32_t a, int32_t b) { return a < b ? a : b; }
__device__ inline int32_t Larger(int32_t a, int32_t b) { return a > b ? a : b; }

// Tokens [begin, end), counted from the first one of a chunk.
struct Seen {
  int32_t begin, end;

  __device__ bool empty() const { return begin >= end; }
  __device__ bool Has(int32_t token) const { return token >= begin && token < end; }
  __device__ bool HasAny(int32_t first, int32_t count) const {
    return first + count > begin && first < end;
  }
  __device__ bool HasAll(int32_t first, int32_t count) const {
    return first >= begin && first + count <= end;
  }
};

// One head of one row.
struct Query {
  uint32_t row;
  uint32_t head;
  uint32_t position, end;
  uint32_t state;  // Its first one in this piece, counting the heads of all states.
  bool exists;     // Otherwise it repeats the block's last query, and writes nothing.

  __device__ Seen SeenIn(uint32_t chunk, uint32_t window) const {
    const auto base = static_cast<int32_t>(chunk * kChunkTokens);
    return {Larger(static_cast<int32_t>(FirstSeen(position, window)) - base, 0),
            Smaller(static_cast<int32_t>(end) - base, kChunkTokens)};
  }
};

class AttendBlock {
 public:
  __device__ explicit AttendBlock(const AttendParams& p) : p_(p) {
    const uint32_t group = p.site.heads / p.site.kv_heads, bands = DivideUp(group, p.band_heads);
    const uint32_t index = blockIdx.x / (p.site.kv_heads * bands);
    const uint32_t in_group = blockIdx.x % bands * p.band_heads;
    kv_head_ = blockIdx.x / bands % p.site.kv_heads;
    first_head_ = kv_head_ * group + in_group;
    heads_ = group - in_group < p.band_heads ? group - in_group : p.band_heads;
    if (index < p.pieces->count) piece_ = ElementOf<AttendPiece>(p.site.input, *p.pieces, index);
  }

  __device__ bool is_empty() const { return query_count() == 0; }

  __device__ const AttendPiece& piece() const { return piece_; }
  __device__ uint32_t kv_head() const { return kv_head_; }
  __device__ uint32_t query_count() const { return piece_.members.count * heads_; }
  __device__ uint32_t first_chunk() const { return piece_.begin / kChunkTokens; }
  __device__ uint32_t end_chunk() const { return DivideUp(piece_.end, kChunkTokens); }

  __device__ Query QueryAt(uint32_t index) const {
    const uint32_t own = index < query_count() ? index : query_count() - 1;
    const auto& member = ElementOf<TileMember>(p_.site.input, piece_.members, own / heads_);
    const uint32_t head = first_head_ + own % heads_;
    return {member.row,
            head,
            member.position,
            member.end,
            (member.first_state + piece_.state) * p_.site.heads + head,
            own == index};
  }

  // Where a query's state for this chunk goes.
  __device__ size_t StateOf(const Query& query, uint32_t chunk) const {
    return query.state + (piece_.merges != 0 ? 0 : (chunk - first_chunk()) * p_.site.heads);
  }

  // Starts to copy a warp's queries to shared memory. Query i is `own` in lane i * lane_step.
  __device__ void CopyQueries(const Query& own, uint32_t count, uint32_t lane_step,
                              uint8_t* to) const {
    const uint32_t bytes = p_.site.query_bytes();
    for (uint32_t i = 0; i < count; ++i) {
      const size_t index = FromLane(own.row * p_.site.heads + own.head, i * lane_step);
      for (uint32_t at = Lane() * 16; at < bytes; at += 32 * 16) {
        CopyAsync(to + i * bytes + at, p_.site.queries + index * bytes + at);
      }
    }
  }

 private:
  const AttendParams& p_;
  AttendPiece piece_ = {};
  uint32_t kv_head_, first_head_, heads_;
};

// Merged values are fma(the next values, gain, the values so far * keep). The values of a softmax
// without tokens must be -0, which changes nothing when it is added.
struct Blend {
  float keep, gain;
};
constexpr float kNoValue = -0.0f;
__device__ inline Softmax NoTokens() { return {-kInfinity, 0}; }

__device__ inline bool IsEmpty(Softmax softmax) {
  return softmax.max == -kInfinity && softmax.sum == 0;
}

// As MergeSome of kernels/attention/attention.inl.
__device__ inline Blend Merge(Softmax& merged, Softmax next) {
  if (IsEmpty(next)) return {1, 0};
  if (IsEmpty(merged)) {
    merged = next;
    return {1, 1};
  }
  const float top = math::Max(next.max, merged.max);
  const Blend blend = {math::Exp(merged.max - top), math::Exp(next.max - top)};
  merged = {top, fmaf(next.sum, blend.gain, merged.sum * blend.keep)};
  return blend;
}

// Where 16 bytes of a strip lie in a unit.
struct Source {
  size_t offset;
  bool exists;
};

// In a strip of r8, every other line has its pieces exchanged, so that the reads for the tensor cores have no bank conflicts.
__device__ inline uint32_t Swizzle(uint32_t offset) { return offset ^ (offset >> 2 & 32); }

// Streams the KV of a piece through shared memory: for each chunk the slices of its keys, and then
// those of its values. Units outside the piece are not read, and leave stale bytes.
//
// Keys and Values say what a slice is:
//   kType
//   SliceCount(dim)
//   UnitOf(slice, strip)                     the unit of the chunk that a strip comes from
//   SourceOf(slice, strip, line, byte, dim)  for 16 bytes in each of a strip's lines of 128
template <typename Keys, typename Values, uint32_t kSlots>
class KvRing {
 public:
  static constexpr uint32_t kStripBytes = StripBytes(Keys::kType, Values::kType);

  __device__ KvRing(const AttentionSite& site, const AttendBlock& block)
      : site_(site), block_(block), chunk_(block.first_chunk()) {
    own_block_ = OwnBlock(chunk_);
    next_block_ = OwnBlock(chunk_ + 1);
    if (own_block_ == kNoBlock) return;
    const bool is_value = Lane() >= kStrips;
    const uint8_t* const unit =
        UnitIn(site.kv, own_block_, block.kv_head(), OwnPosition(chunk_), is_value);
    const uint32_t bytes = is_value ? site.kv.v_unit_bytes : site.kv.k_unit_bytes;
    for (uint32_t at = Warp() * 128; at < bytes; at += WarpCount() * 128) PrefetchToL2(unit + at);
  }

  // Copies that the thread has started before this end with the first slice.
  __device__ void Start() {
#pragma unroll 1
    for (uint32_t i = 0; i + 1 < kSlots; ++i) CopySlice();
  }

  // All threads call this. The slice stays valid until the next call.
  __device__ const uint8_t* NextSlice() {
    WaitForCopies<kSlots - 2>();
    __syncthreads();  // Now this slice is complete, and no warp reads the one before it.
    CopySlice();
    return Slot(slot_);  // The ring is full, so the oldest slice follows the newest.
  }

 private:
  static constexpr uint32_t kNoBlock = UINT32_MAX;

  __device__ static uint8_t* Slot(uint32_t slot) {
    return SharedMemory() + slot * kStrips * kStripBytes;
  }

  // Lanes u and u + 16 look after unit u of each chunk.
  __device__ static uint32_t OwnPosition(uint32_t chunk) {
    return chunk * kChunkTokens + Lane() % kStrips * kUnitTokens;
  }
  __device__ uint32_t OwnBlock(uint32_t chunk) const {
    const AttendPiece& piece = block_.piece();
    const uint32_t position = OwnPosition(chunk);
    const bool is_read = position < piece.end && position + kUnitTokens > piece.begin;
    return is_read ? BlockAt(site_, piece.table, position) : kNoBlock;
  }

  // Eight lanes copy a strip, a cache line at a time.
  template <typename Side>
  __device__ void CopyStrips(uint32_t slice, bool is_value) const {
#pragma unroll 1
    for (uint32_t first = 4 * Warp(); first < kStrips; first += 4 * WarpCount()) {
      const uint32_t strip = first + Lane() / 8;
      const uint32_t unit = Side::UnitOf(slice, strip), block = FromLane(own_block_, unit);
      if (block == kNoBlock) continue;
      const uint8_t* const from =
          UnitIn(site_.kv, block, block_.kv_head(), unit * kUnitTokens, is_value);
      uint8_t* const to = Slot(slot_) + strip * kStripBytes;
#pragma unroll
      for (uint32_t line = 0; line < (Side::kType == KvType::kF16 ? 8 : 9); ++line) {
        const uint32_t own = Lane() % 8 * 16;
        const Source source = Side::SourceOf(slice, strip, line, own, site_.head_dim);
        const bool swizzles = Side::kType == KvType::kR8 && line % 2 != 0;
        if (source.exists)
          CopyAsync(to + (swizzles ? own ^ 32 : own) + line * 128, from + source.offset);
      }
    }
  }

  __device__ void CopySlice() {
    const uint32_t key_slices = Keys::SliceCount(site_.head_dim);
    if (chunk_ < block_.end_chunk()) {
      slice_ < key_slices ? CopyStrips<Keys>(slice_, false)
                          : CopyStrips<Values>(slice_ - key_slices, true);
    }
    CommitCopies();
    slot_ = slot_ + 1 == kSlots ? 0 : slot_ + 1;
    if (++slice_ < key_slices + Values::SliceCount(site_.head_dim)) return;
    slice_ = 0;
    own_block_ = next_block_;
    next_block_ = OwnBlock(++chunk_ + 1);
  }

  const AttentionSite& site_;
  const AttendBlock& block_;
  // What is copied next, and where to.
  uint32_t chunk_;
  uint32_t slice_ = 0;
  uint32_t slot_ = 0;
  uint32_t own_block_, next_block_;
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_ATTEND_BLOCK_H_
