#include "kv/layout.h"

#include <algorithm>
#include <set>

#include "base/check.h"

namespace kvasir {
namespace {

const KvGroup& GroupAt(const KvLayout& layout, uint32_t group) {
  KV_CHECK_LT(group, layout.group_count());
  return layout.groups[group];
}

// All units of a (layer slot, head) pair.
size_t PairBytes(const KvLayout& layout, uint32_t group) {
  return layout.block_tokens / kUnitTokens *
         (layout.k_unit_bytes(group) + layout.v_unit_bytes(group));
}

Status ValidateGroup(const KvGroup& group, uint32_t index) {
  if (group.layers.empty()) return InvalidArgument("KV group {}: it has no layer", index);
  if (group.kv_heads == 0 || group.kv_heads > 4096) {
    return InvalidArgument("KV group {}: {} KV heads; 1 to 4096 are possible", index,
                           group.kv_heads);
  }
  for (const uint32_t channels : {group.head_dim, group.value_channels()}) {
    if (channels == 0 || channels % 16 != 0 || channels > 4096) {
      return InvalidArgument("KV group {}: head dimension {} is not a multiple of 16 up to 4096",
                             index, channels);
    }
  }
  if (group.layers.size() > 4096) {
    return InvalidArgument("KV group {}: {} layers; at most 4096 are possible", index,
                           group.layers.size());
  }
  if (index == 0 && group.window != 0) {
    return InvalidArgument("KV group 0 must have full attention, not a window of {} tokens",
                           group.window);
  }
  return OkStatus();
}

Status ValidateStates(const KvLayout& layout) {
  if (layout.block_tokens != kUnitTokens) {
    return InvalidArgument("a model with recurrent layers needs KV blocks of {} tokens, not {}",
                           kUnitTokens, layout.block_tokens);
  }
  if (layout.stored_group_count() > kMaxKvGroups) {
    return InvalidArgument("{} KV groups beside recurrent layers; at most {} are possible",
                           layout.group_count(), kMaxKvGroups - 1);
  }
  if (layout.state.bytes % 64 != 0 || layout.state.inputs_bytes % 64 != 0) {
    return InvalidArgument("a state of {} bytes with inputs of {}; both must be multiples of 64",
                           layout.state.bytes, layout.state.inputs_bytes);
  }
  if (layout.state.bytes / layout.block_bytes(0) >= kMaxStatePieces) {
    return InvalidArgument("a state of {} bytes is larger than {} KV blocks of {} bytes",
                           layout.state.bytes, kMaxStatePieces, layout.block_bytes(0));
  }
  return OkStatus();
}

}  // namespace

std::string KvTypesName(KvTypes types) {
  if (types.k == types.v) return std::string(KvTypeName(types.k));
  return "k=" + std::string(KvTypeName(types.k)) + ",v=" + std::string(KvTypeName(types.v));
}

StatusOr<KvTypes> ParseKvTypes(std::string_view text) {
  for (const KvType k : kAllKvTypes) {
    if (text == KvTypeName(k)) return KvTypes{k, k};
    for (const KvType v : kAllKvTypes) {
      const std::string k_part = "k=" + std::string(KvTypeName(k));
      const std::string v_part = "v=" + std::string(KvTypeName(v));
      if (text != k_part + "," + v_part && text != v_part + "," + k_part) continue;
      if ((k == KvType::kR8) == (v == KvType::kR8)) return KvTypes{k, v};
      return InvalidArgument("KV type \"{}\" mixes r8 with another type; use r8 alone", text);
    }
  }
  return InvalidArgument(
      "KV type \"{}\" is unknown; use f16, r8, int8 or int4, or both like k=int8,v=int4", text);
}

Status KvLayout::Validate() const {
  if (block_tokens == 0 || block_tokens % kUnitTokens != 0 || kChunkTokens % block_tokens != 0) {
    return InvalidArgument("a KV block of {} tokens is not possible; choose 16, 32, 64, 128 or 256",
                           block_tokens);
  }
  if (groups.empty() || groups.size() > kMaxKvGroups) {
    return InvalidArgument("{} KV groups; 1 to {} are possible", groups.size(), kMaxKvGroups);
  }
  std::set<uint32_t> seen;
  for (uint32_t index = 0; index < group_count(); ++index) {
    KV_RETURN_IF_ERROR(ValidateGroup(groups[index], index));
    if (groups[index].latent && types != KvTypes{}) {
      return InvalidArgument(
          "latent attention keeps its compressed KV as f16, not as {}; use --kv-type f16",
          KvTypesName(types));
    }
    if (staged() && groups[index].window != 0 && groups[index].window <= kUnitTokens) {
      return InvalidArgument(
          "KV group {}: K of type {} needs a window of more than {} tokens, not {}", index,
          KvTypeName(types.k), kUnitTokens, groups[index].window);
    }
    for (const uint32_t layer : groups[index].layers) {
      if (!seen.insert(layer).second) {
        return InvalidArgument("KV group {}: layer {} is listed twice", index, layer);
      }
    }
  }
  return has_states() ? ValidateStates(*this) : OkStatus();
}

uint64_t KvLayout::HeldBlocks(uint32_t group, uint64_t tokens, uint32_t step_tokens) const {
  const uint32_t window = GroupAt(*this, group).window;
  if (window == 0) return SequenceBlocks(tokens);
  return std::min(SequenceBlocks(tokens), BlocksFor(window) + SequenceBlocks(step_tokens));
}

uint64_t KvLayout::BlocksIn(uint64_t bytes, uint32_t max_sequences) const {
  const uint64_t newest = uint64_t{newest_keys_bytes()} * max_sequences;
  return std::min(bytes > newest ? (bytes - newest) / block_bytes() : 0, kMaxKvBlocks);
}

uint32_t KvLayout::max_window() const {
  uint32_t window = 0;
  for (const KvGroup& group : groups) window = std::max(window, group.window);
  return window;
}

uint32_t KvLayout::state_pieces() const {
  if (block_bytes(0) == 0) return 1;  // The layers of a stage may have states but no such KV.
  return static_cast<uint32_t>((state.bytes + block_bytes(0) - 1) / block_bytes(0));
}

size_t KvLayout::state_slot_bytes() const {
  return has_states() ? state_pieces() * block_bytes(state_group()) : 0;
}

uint32_t KvLayout::checkpoint_distance() const {
  if (!has_states()) return 0;
  const auto blocks = static_cast<uint32_t>((state.bytes + block_bytes() - 1) / block_bytes());
  return std::max(blocks, state.least_distance / block_tokens) * block_tokens;
}

size_t KvLayout::block_bytes(uint32_t group) const {
  if (has_states() && group == state_group()) {
    return (state.bytes / 64 + state_pieces() - 1) / state_pieces() * 64;
  }
  return index_offset(group, static_cast<uint32_t>(GroupAt(*this, group).layers.size()));
}

size_t KvLayout::index_offset(uint32_t group, uint32_t layer_slot) const {
  const KvGroup& g = GroupAt(*this, group);
  // One int8 unit may be an odd number of halves of a cache line.
  return (g.layers.size() * g.kv_heads * PairBytes(*this, group) + 63) / 64 * 64 +
         IndexKeyBytes(g.index_dim) * (block_tokens / kGroupTokens) * layer_slot;
}

size_t KvLayout::block_bytes() const {
  size_t sum = 0;
  for (uint32_t group = 0; group < group_count(); ++group) sum += block_bytes(group);
  return sum;
}

size_t KvLayout::k_unit_bytes(uint32_t group) const {
  return KUnitBytes(types.k, GroupAt(*this, group).head_dim);
}

size_t KvLayout::v_unit_bytes(uint32_t group) const {
  if (GroupAt(*this, group).latent) return 0;
  return VUnitBytes(types.v, GroupAt(*this, group).value_channels());
}

size_t KvLayout::bytes_per_token() const {
  size_t sum = 0;
  for (uint32_t group = 0; group < group_count(); ++group) sum += bytes_per_token(group);
  return sum;
}

size_t KvLayout::k_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const {
  const KvGroup& g = GroupAt(*this, group);
  KV_CHECK_LT(layer_slot, g.layers.size());
  KV_CHECK_LT(head, g.kv_heads);
  return (size_t{layer_slot} * g.kv_heads + head) * PairBytes(*this, group);
}

size_t KvLayout::v_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const {
  return k_offset(group, layer_slot, head) + block_tokens / kUnitTokens * k_unit_bytes(group);
}

size_t KvLayout::newest_keys_bytes(uint32_t group) const {
  const KvGroup& g = GroupAt(*this, group);
  if (!staged()) return 0;
  return g.layers.size() * g.kv_heads * KUnitBytes(KvType::kF16, g.head_dim);
}

size_t KvLayout::newest_keys_offset(uint32_t group, uint32_t layer_slot, uint32_t head) const {
  const KvGroup& g = GroupAt(*this, group);
  KV_CHECK_LT(layer_slot, g.layers.size());
  KV_CHECK_LT(head, g.kv_heads);
  return (size_t{layer_slot} * g.kv_heads + head) * KUnitBytes(KvType::kF16, g.head_dim);
}

size_t KvLayout::newest_keys_bytes() const {
  size_t sum = 0;
  for (uint32_t group = 0; group < group_count(); ++group) sum += newest_keys_bytes(group);
  return sum;
}

KvLayout::LayerPlace KvLayout::PlaceOf(uint32_t layer) const {
  for (uint32_t group = 0; group < group_count(); ++group) {
    for (uint32_t slot = 0; slot < groups[group].layers.size(); ++slot) {
      if (groups[group].layers[slot] == layer) return LayerPlace{group, slot};
    }
  }
  KV_CHECK(false && "no KV group lists this layer");
  return LayerPlace{};
}

KvLayout GroupKvLayers(std::span<const std::optional<KeptKv>> layers, uint32_t block_tokens,
                       KvTypes types) {
  // Group 0 carries the prefix tree, so it must keep every block.
  const bool all_have_windows = std::none_of(layers.begin(), layers.end(), [](const auto& kept) {
    return kept.has_value() && kept->window == 0;
  });
  KvLayout layout{block_tokens, types, {}};
  for (uint32_t layer = 0; layer < layers.size(); ++layer) {
    if (!layers[layer].has_value()) continue;
    KeptKv kept = *layers[layer];
    if (all_have_windows) kept.window = 0;
    auto group = std::find_if(layout.groups.begin(), layout.groups.end(), [&](const KvGroup& each) {
      return KeptKv{each.kv_heads, each.head_dim, each.v_dim,
                    each.window,   each.latent,   each.index_dim} == kept;
    });
    if (group == layout.groups.end()) {
      group = layout.groups.insert(
          group,
          {{}, kept.kv_heads, kept.k_dim, kept.window, kept.v_dim, kept.latent, kept.index_dim});
    }
    group->layers.push_back(layer);
  }
  std::stable_partition(layout.groups.begin(), layout.groups.end(),
                        [](const KvGroup& group) { return group.window == 0; });
  return layout;
}

}  // namespace kvasir
