// KvLayout: what a KV block holds and where each layer and head lies in it.
//
// A block keeps K and V of `block_tokens` consecutive tokens for all layers of one group. The
// layers follow one another, and in each layer the KV heads. A head has block_tokens / 16 units of
// K and then as many of V, a unit being 16 tokens; kernels/attention/stored_kv.h says what the
// bytes of a unit are. Attention reads them as they are. A block's size is a multiple of 64 bytes.
// With sparse attention, the index keys of all layers follow, so every copy of a block has them.
//
// Staged types (int4 K): the keys of 16 tokens are quantized together, when the next 16 are begun.
// Until then a sequence keeps them as f16 beside its blocks: its newest keys.
//
// Groups: layers that keep the same (heads, widths and window) form a group with blocks of its own.
// The window is the group's rule for a hit: a prefix needs the blocks from FirstNeeded on.
//
// States: recurrent layers keep no KV, but one state that every token changes. It is staged too: a
// sequence has the state at the border of a block, and the layers' inputs since then (kv_view.h).
// Thread: a value; const methods only.
#ifndef KVASIR_KV_LAYOUT_H_
#define KVASIR_KV_LAYOUT_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "kernels/attention/stored_kv.h"

namespace kvasir {

struct KvTypes {
  KvType k = KvType::kF16;
  KvType v = KvType::kF16;

  friend bool operator==(const KvTypes&, const KvTypes&) = default;
};

// "int8" where both are alike, else "k=int8,v=int4".
std::string KvTypesName(KvTypes types);
// The inverse; kInvalidArgument for anything else.
StatusOr<KvTypes> ParseKvTypes(std::string_view text);

// Stores report the groups that they hold of a block as the bits of one byte.
inline constexpr uint32_t kMaxKvGroups = 8;
// In one group. More would overflow the 32-bit node ids of a prefix tree.
inline constexpr uint64_t kMaxKvBlocks = uint64_t{1} << 29;
// In one state.
inline constexpr uint32_t kMaxStatePieces = 1 << 20;

// What one layer of a model keeps in the cache.
struct KeptKv {
  uint32_t kv_heads = 0;
  uint32_t k_dim = 0;      // Channels of a head's keys,
  uint32_t v_dim = 0;      // and of its values.
  uint32_t window = 0;     // Tokens that a query sees, itself included; 0 = all.
  bool latent = false;     // The values are the first channels of the keys, and take no room.
  uint32_t index_dim = 0;  // Channels of the index keys of sparse attention; 0: none.

  friend bool operator==(const KeptKv&, const KeptKv&) = default;
};

// Layers whose blocks live and die together: same heads, same widths, same window.
struct KvGroup {
  std::vector<uint32_t> layers;  // Model layer indices; the position in this list is the slot.
  uint32_t kv_heads = 0;
  uint32_t head_dim = 0;   // Channels of a head's keys.
  uint32_t window = 0;     // Tokens that a query sees, itself included; 0 = all.
  uint32_t v_dim = 0;      // Channels of a head's values; 0 = as many as its keys have.
  bool latent = false;     // As in KeptKv: blocks have no V units. Needs f16.
  uint32_t index_dim = 0;  // As in KeptKv.

  uint32_t value_channels() const { return v_dim == 0 ? head_dim : v_dim; }
};

// What all recurrent layers of a model keep together. Only the runner knows what lies where.
struct StateLayout {
  size_t bytes = 0;             // One state; 0: the model has no recurrent layers.
  size_t inputs_bytes = 0;      // The inputs of 16 tokens. Both are multiples of 64.
  uint32_t version = 1;         // Raised when the meaning of a state's bytes changes.
  uint32_t least_distance = 0;  // Tokens between spare checkpoints.
};

struct KvLayout {
  uint32_t block_tokens = 16;
  KvTypes types;
  std::vector<KvGroup> groups;  // 1..kMaxKvGroups; [0] has no window.
  StateLayout state = {};

  // Returns an error if the layout is invalid. The methods below REQUIRE a valid layout and
  // `group`, `layer_slot`, `head` in range.
  Status Validate() const;

  // Blocks needed for `tokens` tokens, rounded up.
  uint32_t BlocksFor(uint32_t tokens) const {
    return tokens / block_tokens + (tokens % block_tokens != 0 ? 1 : 0);
  }
  // Blocks that a sequence of `tokens` tokens may need at once: one more than it fills, because a
  // sequence that starts inside a cached block copies that block. SequenceTokens is the inverse.
  uint64_t SequenceBlocks(uint64_t tokens) const {
    return (tokens + block_tokens - 1) / block_tokens + 1;
  }
  uint64_t SequenceTokens(uint64_t blocks) const {
    return blocks == 0 ? 0 : (blocks - 1) * block_tokens;
  }

  // The most blocks of one group that such a sequence holds, if a step computes at most
  // `step_tokens` of it: with a window, those of the window before its last full block and of a step.
  uint64_t HeldBlocks(uint32_t group, uint64_t tokens, uint32_t step_tokens) const;

  // Index of the first block that a sequence must have in this group to compute the token at
  // `position`.
  uint32_t FirstNeeded(uint32_t group, uint32_t position) const {
    const uint32_t window = groups[group].window;
    return window == 0 || position < window ? 0 : (position + 1 - window) / block_tokens;
  }

  // Blocks of each group that fit into `bytes` beside the newest keys of `max_sequences`.
  uint64_t BlocksIn(uint64_t bytes, uint32_t max_sequences) const;

  uint32_t group_count() const { return static_cast<uint32_t>(groups.size()); }

  uint32_t max_window() const;  // 0 if no group has a window.

  bool has_states() const { return state.bytes != 0; }
  // States are one more group after those of KV. In the cache, a block of this group is a slot for
  // a whole state. For stores and for copies out of the KV memory, it is a piece of a state.
  uint32_t state_group() const { return group_count(); }
  uint32_t stored_group_count() const { return group_count() + (has_states() ? 1 : 0); }
  // The newest inputs of sequences are allocated like the blocks of one more group.
  uint32_t inputs_pool() const { return state_group() + 1; }
  // A state has so many pieces of block_bytes(state_group()), none larger than a block of group 0.
  uint32_t state_pieces() const;
  BlockId StatePiece(BlockId slot, uint32_t piece) const {
    return BlockId{Index(slot) * state_pieces() + piece};
  }
  // Bytes of all pieces of a state; the last one is padded.
  size_t state_slot_bytes() const;
  // Tokens between the checkpoints of a long text: as many as have the KV bytes of one state.
  uint32_t checkpoint_distance() const;

  // Bytes of one K and one V unit.
  size_t k_unit_bytes(uint32_t group) const;
  size_t v_unit_bytes(uint32_t group) const;
  // Bytes of one block, and of one token in a full block of it.
  size_t block_bytes(uint32_t group) const;
  size_t block_bytes() const;  // One block in each group of KV.
  size_t bytes_per_token(uint32_t group) const { return block_bytes(group) / block_tokens; }
  // Bytes of one cached token in all groups.
  size_t bytes_per_token() const;

  // Bytes from a block's base to the first K (V) unit of this layer slot and KV head.
  size_t k_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const;
  size_t v_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const;
  // The same for the layer's index keys, which are f16 with every type of KV.
  size_t index_offset(uint32_t group, uint32_t layer_slot) const;

  // Whether keys are staged. If so, a sequence keeps its newest keys in newest_keys_bytes(group):
  // an f16 K unit for each layer slot and head, at newest_keys_offset. If not, there are none (0
  // bytes).
  bool staged() const { return IsStaged(types.k); }
  size_t newest_keys_bytes(uint32_t group) const;
  size_t newest_keys_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const;
  size_t newest_keys_bytes() const;  // In all groups.

  // Where a model layer lies. REQUIRES: some group lists `layer`. O(layers).
  struct LayerPlace {
    uint32_t group = 0;
    uint32_t slot = 0;
  };
  LayerPlace PlaceOf(uint32_t layer) const;
};

// The layout for a model whose layer i keeps layers[i]; nullopt for a layer that keeps nothing.
// Groups without a window come first, and otherwise groups are in the order of their first layers.
// This order enters the names of blocks. If every layer has a window, the groups have none: their
// blocks are then kept longer than necessary, with the same results. The caller validates the layout.
KvLayout GroupKvLayers(std::span<const std::optional<KeptKv>> layers, uint32_t block_tokens,
                       KvTypes types);

}  // namespace kvasir

#endif  // KVASIR_KV_LAYOUT_H_
