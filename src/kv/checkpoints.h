// Checkpoints: the states of recurrent layers, of running sequences and in the cache.
//
// Every token changes the state, so a prefix can only be reused where a copy was kept. Such a
// checkpoint lies at the end of a full block, and is that node's block in the group of states. A
// sequence refers to the state at its last border. It writes the next one in place, unless the tree or a
// fork has the same slot. So a hit, a fork and the end of a sequence copy no state.
//
// Checkpoints are taken at the last border before each StatePlace (docs/dev/KV_DESIGN.md has the
// reasons). The one for a chat's next turn, and one that two chats have shared, are *protected*: all
// others are evicted first. Only the newest of them are, in four fifths of the slots.
//
// The state for the next turn lies before the header if the prompt ends with a passing note, or with a
// short question about a document. So these cost no second state in memory or in a store.
//
// Invariant: a checkpoint is skipped rather than take a slot that a sequence needs.
// Thread:    engine thread. Nothing allocates after construction.
// Source:    Pan et al. 2024 (Marconi, arXiv:2411.19379).
#ifndef KVASIR_KV_CHECKPOINTS_H_
#define KVASIR_KV_CHECKPOINTS_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/cached_blocks.h"
#include "kv/kv_counters.h"
#include "kv/kv_view.h"
#include "kv/layout.h"
#include "kv/passing_notes.h"
#include "kv/prefix_search.h"

namespace kvasir {

// Why a checkpoint is wanted. If several reasons meet, the last one in this list counts.
enum class StatePlace : uint8_t {
  kNone,
  kSpare,     // Every KvLayout::checkpoint_distance() tokens, and places of doubtful use.
  kEnd,       // The end of the answer, and of a prompt with a long header.
  kQuestion,  // Before the user's last message.
  kMark,      // PromptPlaces::marks, and where the prompt leaves a chat's earlier one.
  kTurn,      // The header of the first answer to that message.
  kShared,    // The end of the system prompt, and where another prompt leaves this one.
  kNext,      // The header of the answer. It serves the next turn, whatever the template keeps.
};

class Checkpoints {
 public:
  struct Options {
    uint32_t max_sequences = 0;  // Ids of sequences are below this.
    uint32_t max_tokens = 0;     // In a sequence.
  };
  // The references must outlive it. Evicted states are counted in `evictions`, by group.
  // REQUIRES: the layout has states, and `blocks` has their group and the pool of newest inputs.
  Checkpoints(const KvLayout& layout, CachedBlocks& blocks, std::span<uint64_t> evictions,
              const Options& options);

  // The methods up to Close follow those of KvCache. `tail` is the node of the sequence's last
  // named block, or its root.

  // REQUIRES: `tail` has a state or is a root.
  void Open(SequenceId id, const KvPrompt& prompt, NodeId tail);
  // Whether Reserve can prepare a step that ends before the position `end`, if other groups take
  // `claimed_bytes` first. Adds the bytes that it cannot do without.
  bool Claim(SequenceId id, uint32_t end, uint64_t* claimed_bytes) const;
  // The bytes that the sequence still needs for its newest inputs, a writable state, and a checkpoint
  // that other requests need.
  uint64_t MissingBytes(SequenceId id) const;
  // REQUIRES: Claim, and nothing is reserved.
  void Reserve(SequenceId id, uint32_t end);
  void EndReservation(SequenceId id);
  // REQUIRES: `computed` ends in the same block as the reserved step.
  void Commit(SequenceId id, uint32_t computed, NodeId tail);
  bool CanFork() const { return blocks_.available_count(inputs_pool_) > 0; }
  void Fork(SequenceId id, SequenceId fork, std::vector<KvCopy>* copies);
  void Close(SequenceId id, NodeId tail);

  // False if `count` new prompts that will not be continued should wait for another such prompt,
  // because their states would evict a chat's. The sequences in `closed` make way for them.
  bool MayJoin(uint32_t count, std::span<const SequenceId> closed) const;
  // Makes a checkpoint of the state that the sequence has now. REQUIRES: nothing is reserved.
  void KeepCurrent(SequenceId id, NodeId tail);

  // Another prompt leaves the sequence's prompt after `tokens`.
  void NoteFork(SequenceId id, uint32_t tokens);
  // Asks a running sequence for a checkpoint after `tokens`, which another request will use.
  // REQUIRES: a border after state_tokens(id) and within its prompt.
  void Request(SequenceId id, uint32_t tokens);

  // Gives a sequence from KvCache::Hold a slot into which a store's state can be copied, or the slot
  // that it has already. kNoBlock if running sequences need all slots.
  BlockId SlotForStored(SequenceId id);
  // That slot has become the state at the end of `node`.
  void AddStored(SequenceId id, NodeId node);

  StateView view(SequenceId id) const;
  // The border at which the sequence's state stands.
  uint32_t state_tokens(SequenceId id) const { return sequences_[Index(id)].at; }
  // What the cached state in `slot`, which lies after `tokens` of the sequence, is kept for.
  StatePlace PlaceOf(SequenceId id, uint32_t tokens, BlockId slot) const;
  bool has_inputs(SequenceId id) const { return sequences_[Index(id)].inputs.has_value(); }
  // Whether its place kNext lies before a note or a question, and not at the header.
  bool has_early_next(SequenceId id) const { return sequences_[Index(id)].has_early_next; }
  uint32_t max_computing() const { return blocks_.block_count(inputs_pool_); }
  const CheckpointCounters& counters() const { return counters_; }

  // Adds the references of sequences to references[slot]. For checks.
  void CountReferences(std::span<uint32_t> references) const;

 private:
  using Place = StatePlace;
  // A state in the tree.
  struct Cached {
    Place place = Place::kNone;
    uint32_t worth = 0;
    uint64_t protected_at = 0;  // A value of started_; 0: it is not protected.
  };
  struct Sequence {
    bool computes = false;
    uint32_t opened_at = 0;
    bool counted = true;    // As in KvPrompt.
    bool continued = true;  // As in PromptPlaces.
    bool one_off = false;   // These three too.
    uint32_t question_tokens = 0;
    uint32_t turn_tokens = 0;
    uint32_t next_tokens = 0;  // The place kNext.
    bool has_early_next = false;
    uint32_t awaited_tokens = 0;       // A checkpoint that other requests need or wait for.
    std::span<const BlockHash> names;  // The prompt's.
    PassingNotes::Habit habit;
    uint32_t at = 0;  // This and the next three are those of StateView.
    BlockId slot = kNoBlock;
    std::vector<BlockId> to;
    std::optional<uint32_t> inputs;
    std::vector<Place> places;  // [tokens / 16] within the prompt; without the spare ones.
  };

  static void Mark(Sequence& sequence, uint32_t tokens, Place place);
  void MarkEnding(Sequence& sequence, const KvPrompt& prompt) const;
  Place PlaceAt(const Sequence& sequence, uint32_t tokens) const;
  bool Owns(const Sequence& sequence) const;
  bool KeepsRoom(const Sequence& sequence) const;
  uint32_t CountKeptSlots() const;
  bool MayGiveUpState(const Sequence& sequence) const;
  uint32_t CountUnneededSlots() const;
  BlockId TakeSlot();
  uint32_t TakeInputs();
  Cached Victim() const;
  bool ShouldOverwrite(const Sequence& sequence) const;
  void Uncache(BlockId slot);
  void ReserveCheckpoints(Sequence& sequence);
  void Begin(const Sequence& sequence);
  void EndProtections();
  void Keep(const Sequence& sequence, NodeId node, BlockId slot, Place place);
  void Rank(NodeId node, const Cached& cached);
  bool RankPath(const Sequence& sequence, NodeId last);

  CachedBlocks& blocks_;
  const PrefixTree& tree_;
  const std::span<uint64_t> evictions_;
  const uint32_t group_;
  const uint32_t distance_;
  const uint32_t inputs_pool_;
  std::vector<Sequence> sequences_;  // [max_sequences]
  std::vector<Cached> cached_;       // [slot], while the tree has it.
  uint64_t started_ = 1;             // Grows with each turn of a chat.
  PassingNotes notes_;
  CheckpointCounters counters_;
};

}  // namespace kvasir

#endif  // KVASIR_KV_CHECKPOINTS_H_
