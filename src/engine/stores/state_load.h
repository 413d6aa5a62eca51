// StateLoad: brings one state of the recurrent layers from a store into a slot.
//
// A state is stored in pieces (KvLayout::state_pieces). Piece 0 is one more group of the block at
// whose end the state lies, so the question for a prompt also tells where states are. The other pieces
// have names of their own, and stores treat them like the blocks of a prefix. They are asked for
// first, so that nothing is loaded of a state that is not complete.
//
// It does no I/O: it adds commands to the plan, and gets the replies as arguments.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STATE_LOAD_H_
#define KVASIR_ENGINE_STORES_STATE_LOAD_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "engine/stores/store_commands.h"
#include "kv/layout.h"

namespace kvasir {

// The state at the end of a block, and where its pieces lie in a store.
class StoredState {
 public:
  // `names` are those of a prefix; the state is at the end of the last one.
  StoredState(const BlockHash& root, const OwnBlocks& own, std::span<const BlockHash> names);

  // As in StoreOffer.
  struct Piece {
    BlockHash run;
    BlockHash name;
    uint32_t index = 0;
  };
  Piece piece(uint32_t number) const;
  // Returns the lookup for all pieces but piece 0.
  StoreFind Question(const KvLayout& layout, uint64_t ticket) const;

  const BlockHash& root() const { return root_; }
  const OwnBlocks& own() const { return own_; }  // For all its pieces.
  const BlockHash& block() const { return first_.name; }

 private:
  BlockHash root_;
  OwnBlocks own_;
  Piece first_;
};

class StateLoad {
 public:
  static constexpr uint64_t kTickets = 2;

  struct Options {
    size_t store = 0;
    uint64_t ticket = 0;  // The first of kTickets that nothing else uses.
    BlockId slot{};
    uint32_t max_load_pieces = 1;  // A larger load might never get all its buffers at once.
    TimeUs deadline = kNever;
  };
  // Starts at once. The references must outlive it.
  StateLoad(const KvLayout& layout, const StoredState& state, const Options& options,
            StoreCommands& commands);

  // Takes the replies of its store that are meant for it.
  void Take(StoreReplies& replies);
  // Copies pieces that have arrived into the slot, until it has copied `max_bytes`. Returns the bytes.
  uint64_t CopyIn(uint64_t max_bytes);
  // Drops the loads that have not started.
  void Stop();

  bool HasTicket(uint64_t ticket) const { return ticket - options_.ticket < kTickets; }
  bool complete() const { return copied_ == layout_.state_pieces(); }
  bool missing() const { return missing_; }  // The store lacks a piece, or it was damaged.

 private:
  void RequestPieces();

  const KvLayout& layout_;
  const StoredState state_;
  const Options options_;
  StoreCommands& commands_;
  std::vector<StoreLoad> arrived_;
  uint32_t copied_ = 0;
  bool missing_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STATE_LOAD_H_
