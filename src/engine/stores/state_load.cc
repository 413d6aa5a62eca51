#include "engine/stores/state_load.h"

#include <algorithm>
#include <utility>

namespace kvasir {

StoredState::StoredState(const BlockHash& root, const OwnBlocks& own,
                         std::span<const BlockHash> names)
    : root_(root) {
  const auto index = static_cast<uint32_t>(names.size() - 1);
  own_ = own.Within(index);
  first_ = {names[index - index % kRunBlocks], names[index], index};
}

// Piece 0 lies with the block at whose end the state is. The others form a prefix of their own, in
// which piece 1 has the index 0.
StoredState::Piece StoredState::piece(uint32_t number) const {
  if (number == 0) return first_;
  const uint32_t index = number - 1;
  return {StatePieceHash(block(), number - index % kRunBlocks), StatePieceHash(block(), number),
          index};
}

StoreFind StoredState::Question(const KvLayout& layout, uint64_t ticket) const {
  StoreFind find{ticket, root_, {}, layout.stored_group_count()};
  for (uint32_t number = 1; number < layout.state_pieces(); ++number) {
    find.names.push_back(StatePieceHash(block(), number));
  }
  return find;
}

StateLoad::StateLoad(const KvLayout& layout, const StoredState& state, const Options& options,
                     StoreCommands& commands)
    : layout_(layout), state_(state), options_(options), commands_(commands) {
  if (layout.state_pieces() == 1) {
    RequestPieces();
  } else {
    StoreFind find = state.Question(layout, options.ticket);
    find.needed = layout.state_pieces() - 1;
    commands_.finds.push_back({options.store, std::move(find), state.own()});
  }
}

// Pieces 1 and later are loaded with the ticket of the lookup that found them. Piece 0 was no part
// of that lookup, and has the second ticket. CopyIn tells them apart by that.
void StateLoad::RequestPieces() {
  for (uint32_t number = 0; number < layout_.state_pieces(); ++number) {
    const StoredState::Piece piece = state_.piece(number);
    const bool begins_run = number == 0 || piece.index % kRunBlocks == 0;
    if (begins_run || commands_.loads.back().blocks.size() == options_.max_load_pieces) {
      StoreCommands::Load& command = commands_.loads.emplace_back();
      command.store = options_.store;
      command.load.ticket = options_.ticket + (number == 0 ? 1 : 0);
      command.load.root = state_.root();
      command.own_root = state_.own().root;
      command.load.run = piece.run;
      command.load.first = piece.index;
      command.load.deadline = options_.deadline;
    }
    commands_.loads.back().blocks.push_back({piece.name, layout_.state_group()});
  }
}

void StateLoad::Take(StoreReplies& replies) {
  for (const StoreReplies::Found& found : replies.found) {
    if (found.ticket != options_.ticket) continue;
    const auto held = std::count_if(found.groups.begin(), found.groups.end(),
                                    [](uint8_t groups) { return groups != 0; });
    // The lookup has left out piece 0, which the answer for the prompt has already shown.
    missing_ = held + 1 != layout_.state_pieces();
    if (!missing_) RequestPieces();
  }
  for (StoreLoad& load : replies.loaded) {
    if (!HasTicket(load.ticket)) continue;
    missing_ |= load.loaded < load.blocks.size();
    arrived_.push_back(std::move(load));
  }
}

uint64_t StateLoad::CopyIn(uint64_t max_bytes) {
  const uint32_t group = layout_.state_group();
  uint64_t bytes = 0;
  for (; !missing_ && !arrived_.empty() && bytes < max_bytes; arrived_.pop_back()) {
    StoreLoad& load = arrived_.back();
    uint32_t number = load.ticket == options_.ticket ? load.first + 1 : 0;
    for (StoreLoad::Block& piece : load.blocks) {
      commands_.copies_in.push_back(
          {group, layout_.StatePiece(options_.slot, number), std::move(piece.buffer)});
      ++number;
      bytes += layout_.block_bytes(group);
      ++copied_;
    }
  }
  return bytes;
}

void StateLoad::Stop() {
  if (complete()) return;
  std::erase_if(commands_.loads,
                [&](const StoreCommands::Load& each) { return HasTicket(each.load.ticket); });
  for (uint64_t i = 0; i < kTickets; ++i) commands_.stopped.push_back(options_.ticket + i);
}

}  // namespace kvasir
