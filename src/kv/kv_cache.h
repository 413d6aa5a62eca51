// KvCache: knows which tokens each KV block holds, for running sequences and for cached prefixes.
//
// It knows blocks by number and content by hash, and never touches KV bytes. If blocks have to be
// copied, it appends to a list of KvCopy, which the caller carries out in order before the next
// step.
//
// A sequence has `computed` tokens. A step is Reserve (make slots writable), run the model, Commit
// (those tokens count now). Full blocks are immutable; Commit gives them a name under which other
// sequences find them, and blocks with equal content are kept once. Only the last, partial block of
// a sequence is written, by its one owner: Reserve copies it first if others use it.
//
// --kv-strategy is two rules: how many blocks a sequence reserves when it starts, and whether
// others find its blocks (if not, the caller gives each request a root of its own: PrivateRoot).
//
//             reserved at the start              found by others
//   static    the longest sequence               no
//   dynamic   prompt and max_tokens, if known    no
//   shared    as dynamic                         yes
//   paged     a block at a time                  yes
//
// In a group with a window, a sequence reserves at most the blocks of one window in advance.
// The states of recurrent layers are the job of Checkpoints, which this class calls at each turn.
//
// Invariant: reuse is exact. Open gives KV that was computed for the very same tokens, or none.
// Thread:    engine thread. Nothing allocates after Create, except that a list of copies may grow.
// Source:    Kwon et al. 2023 (PagedAttention, arXiv:2309.06180); Zheng et al. 2024 (the tree,
//            SGLang, arXiv:2312.07104).
#ifndef KVASIR_KV_KV_CACHE_H_
#define KVASIR_KV_KV_CACHE_H_

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/clock.h"
#include "base/ids.h"
#include "base/status.h"
#include "kv/block_hash.h"
#include "kv/block_table.h"
#include "kv/cached_blocks.h"
#include "kv/checkpoints.h"
#include "kv/eviction.h"
#include "kv/kv_counters.h"
#include "kv/kv_view.h"
#include "kv/layout.h"
#include "kv/listing.h"
#include "kv/near_eviction.h"
#include "kv/pins.h"
#include "kv/prefix_search.h"
#include "kv/prefix_tree.h"
#include "kv/sizing.h"
#include "kv/window_ends.h"

namespace kvasir {

enum class KvStrategy : uint8_t { kStatic, kDynamic, kShared, kPaged };
inline constexpr KvStrategy kAllKvStrategies[] = {KvStrategy::kStatic, KvStrategy::kDynamic,
                                                  KvStrategy::kShared, KvStrategy::kPaged};
std::string_view KvStrategyName(KvStrategy strategy);
std::optional<KvStrategy> KvStrategyFromName(std::string_view name);
// Whether requests find the blocks of others under this strategy.
constexpr bool FindsBlocksOfOthers(KvStrategy strategy) {
  return strategy == KvStrategy::kShared || strategy == KvStrategy::kPaged;
}

// Where the KV of a cached block lies.
struct KvBlockPlace {
  std::array<BlockId, kMaxKvGroups> blocks{};  // kNoBlock: not in this group.
  uint32_t uses = 0;                           // As in KvCachedEntry.
};

class KvCache {
 public:
  struct Options {
    KvStrategy strategy = KvStrategy::kPaged;
    KvEvict evict = KvEvict::kGdsf;
    KvLayout layout;
    std::vector<uint32_t> block_counts;  // By group; kv/sizing.h chooses them.
    uint32_t max_sequences = 0;          // Ids of sequences are below this.
    uint32_t max_sequence_tokens = 0;
    StateCounts states;  // If the layout has states. A count of 0 means max_sequences.
    // If not 0, all groups, the states and their newest inputs share so many bytes. The counts above
    // are then only the most that each can get.
    uint64_t shared_bytes = 0;
  };

  // kInvalidArgument if the layout is wrong or a limit is 0 or too large.
  static StatusOr<std::unique_ptr<KvCache>> Create(const Options& options);
  KvCache(const KvCache&) = delete;
  KvCache& operator=(const KvCache&) = delete;

  // Starts a sequence with the longest cached prefix of the prompt, but at most all tokens but one:
  // the last one must be computed to know what follows. computed() says how many were reused; with
  // `reuse` false, none. `max_tokens` is how long prompt and answer can get, 0 if that is unknown.
  // nullopt if max_sequences are open. REQUIRES: at most max_sequence_tokens; names and marks
  // stay valid until Close, and what is committed first is the rest of the prompt. O(blocks reused).
  std::optional<SequenceId> Open(const KvPrompt& prompt, uint32_t max_tokens = 0,
                                 bool reuse = true);
  // How many tokens Open would reuse now.
  uint32_t MatchTokens(const KvPrompt& prompt) const;
  // The same, if no state were needed.
  uint32_t MatchKvTokens(const KvPrompt& prompt) const;
  std::optional<KvDivergence> DivergedAt(const KvPrompt& prompt) const {
    return FindDivergence(tree_, prompt);
  }
  // Finds the newest cached branch that has the sequence's tokens and then `next`. Writes the
  // tokens that follow them to `out` and returns how many it wrote.
  uint32_t Continuation(SequenceId id, std::span<const TokenId> next, std::span<TokenId> out) const;

  // Makes the slots of positions [computed, computed + token_count) writable in all groups. The
  // first call also reserves what the strategy asks for. False if there is not enough memory, even
  // after evicting and, for a sequence that is open alone, dropping pins; then nothing changed,
  // except that no slot is reserved any more.
  // REQUIRES: computed + token_count <= max_sequence_tokens.
  [[nodiscard]] bool Reserve(SequenceId id, uint32_t token_count, std::vector<KvCopy>* copies);

  // The KV of `tokens` was written to the first reserved slots. Names the blocks that became full,
  // gives back those that left the window, and ends the reservation (blocks that were reserved and
  // not filled stay with the sequence). REQUIRES: tokens.size() <= reserved(id); with states,
  // the tokens end in the block of the last reserved slot, or there are none.
  void Commit(SequenceId id, std::span<const TokenId> tokens);

  // A second sequence with the same computed tokens, which shares all blocks until one of the two
  // writes. Ends the reservation of `id`. nullopt if max_sequences are open, or max_computing run.
  std::optional<SequenceId> Fork(SequenceId id, std::vector<KvCopy>* copies);

  // Ends a sequence. What it computed stays cached until the memory is needed.
  void Close(SequenceId id);

  // The methods up to FindTail are for KV that a store keeps (store/block_store.h).

  // Starts a sequence that computes nothing. It protects the longest cached prefix of full blocks
  // from eviction, with or without a state, and later what AppendStored adds. nullopt if max_sequences are open.
  std::optional<SequenceId> Hold(const KvPrompt& prompt);
  // Adds the next block to a sequence from Hold, in the groups whose bits are set in `groups`.
  // REQUIRES: bit 0 is set, and no partial block was added before.
  // Before the next step, the caller copies the block's bytes into
  // to_fill[group], or nothing if that is kNoBlock. False if there is no memory, even after
  // evicting; then nothing has changed.
  [[nodiscard]] bool AppendStored(SequenceId id, std::span<const TokenId> tokens, uint32_t groups,
                                  std::span<BlockId> to_fill);
  // The slot from Checkpoints::SlotForStored has become the state at the end of a sequence from Hold.
  void AppendStoredState(SequenceId id) { checkpoints_->AddStored(id, At(id).tail); }
  // Makes a checkpoint of the state that a sequence from Open has now, if the layout has states.
  void KeepState(SequenceId id);
  // A sequence from Open leaves a prefix that a store has after `tokens`. A hit can end there later.
  void NoteFork(SequenceId id, uint32_t tokens);
  // The slot of the state at the end of a cached block; kNoBlock if there is none.
  BlockId FindState(const BlockHash& root, const BlockHash& name) const;
  // The names of the sequence's full blocks, first to last.
  void BlockNames(SequenceId id, std::vector<BlockHash>* names) const;
  // Where a cached block lies now.
  std::optional<KvBlockPlace> FindBlock(const BlockHash& root, const BlockHash& name) const;
  // A group's block that begins with `tokens` after the block or root `parent`. It is cached, or an
  // open sequence continues it. kNoBlock if there is none.
  BlockId FindTail(const BlockHash& root, const BlockHash& parent, std::span<const TokenId> tokens,
                   uint32_t group) const;

  // Evicts everything under a root that no request will use again (PrivateRoot).
  // REQUIRES: no sequence under it is open. O(its blocks).
  void DropRoot(const BlockHash& root);

  // For a root that is being cleared: the blocks of its open sequences, and those that they will
  // compute, become cleared nodes (prefix_tree.h). Call KvListing::EvictCleared when their requests
  // end. A later request that computes the same block keeps it as its own.
  void HideUsed(const BlockHash& root);

  // Evicts everything that no sequence or pin uses; returns how many blocks of group 0.
  uint32_t EvictAll() { return blocks_.EvictAll(); }

  // Evicts down to `bytes`, and caches no more until the limit is raised. Sequences and pins keep their
  // blocks, and may still use the whole budget.
  void SetLimit(uint64_t bytes);
  // The next memory that the runner must give back: that of cleared blocks, and what other groups have
  // taken over. Call it until nullopt, before a step and after its copies.
  std::optional<KvShrink> Shrink() { return blocks_.budget().Shrink(); }
  const KvBudget& budget() const { return blocks_.budget(); }
  // How many more blocks each group can get without the eviction of a prefix.
  uint64_t unneeded_blocks() const;

  const WindowEnds& window_ends(SequenceId id) const { return At(id).ends; }
  uint32_t computed(SequenceId id) const { return At(id).computed; }
  // The first blocks of a sequence at whose end other sequences can no longer get a checkpoint; without
  // states, its full blocks.
  uint32_t passed_blocks(SequenceId id) const;
  uint32_t reserved(SequenceId id) const { return At(id).reserved; }  // Writable slots.
  // For the next step; valid until the next call that is not const.
  KvView view(SequenceId id) const;
  // How many guessed rows a step may compute after the sequence's next one. With staged keys or
  // states, they must lie in the same unit, because what a step does at its border cannot be undone.
  uint32_t max_guessed_rows(SequenceId id) const;

  // Length of the longest sequence that fits if it is open alone and may be computed a block at a
  // time; at most max_sequence_tokens.
  uint32_t max_tokens_alone() const;

  // Sets the time with which uses are stamped, and ends the pins that have expired. The cache has
  // no clock: call it before each step.
  void AdvanceTo(TimeUs now);
  // Sets the measured extra cost of a token per preceding token, relative to a token at depth 0.
  void SetDepthCost(double depth_cost) { tree_.SetDepthCost(depth_cost); }

  // From now on hits end at the border of a block. An MTP layer can only go on from there.
  void EndHitsAtBorders() { whole_hits_ = true; }
  bool hits_end_at_borders() const { return whole_hits_ || layout_.staged() || checkpoints_; }
  // Whether stores keep its partial blocks (kv/tails.h).
  bool has_tails() const { return !hits_end_at_borders() && layout_.block_tokens == kUnitTokens; }

  // If the only open sequence needs the blocks of pins, Reserve drops them in order of expiry.
  KvPins& pins() { return pins_; }
  // Null if the layout has no states.
  Checkpoints* checkpoints() { return checkpoints_.get(); }
  const Checkpoints* checkpoints() const { return checkpoints_.get(); }
  // As in kv/near_eviction.h, for the victims of the next `count` allocations in group 0.
  std::vector<EvictableBranch> TakeNearEviction(uint32_t count) {
    return kvasir::TakeNearEviction(blocks_.tree(), count - std::min(count, free_blocks(0)));
  }
  KvListing& listing() { return listing_; }
  const KvListing& listing() const { return listing_; }

  const KvLayout& layout() const { return layout_; }
  KvStrategy strategy() const { return strategy_; }
  uint32_t max_sequence_tokens() const { return max_sequence_tokens_; }
  // How many sequences can compute at once.
  uint32_t max_computing() const;
  uint32_t open_sequences() const;
  // These four also take the group of states, whose blocks are slots. In a shared budget,
  // the same bytes count as free in every group.
  uint32_t block_count(uint32_t group) const { return blocks_.block_count(group); }
  uint32_t free_blocks(uint32_t group) const { return blocks_.free_count(group); }
  uint32_t evictable_blocks(uint32_t group) const { return blocks_.evictable_count(group); }
  uint32_t available_blocks(uint32_t group) const { return blocks_.available_count(group); }
  KvUsage usage() const;  // O(open sequences).
  const KvCounters& counters() const { return counters_; }

  // Stops the process at the first broken rule. O(blocks): for tests.
  void CheckInvariants() const;

 private:
  friend class KvFit;  // It only reads.

  // The blocks before `tail_tokens` are exactly those of the nodes from `root` to `tail`.
  struct Sequence {
    bool open = false;
    bool computes = true;    // False: made by Hold; may lack blocks that the next token would need.
    bool expected = true;    // It is neither read ahead nor a text to embed.
    bool transient = false;  // As in PromptPlaces.
    bool is_cleared = false;  // As in KvPrompt.
    bool began = false;       // It has computed a token.
    BlockId hit = kNoBlock;   // The last full block of group 0 that it reused.
    ChatPace::Turn turn;      // Once it began.
    NodeId root = kNoNode;
    NodeId tail = kNoNode;    // Node of the last named block; `root` if there is none.
    uint32_t computed = 0;    // Tokens with KV.
    uint32_t reserved = 0;    // Writable slots after them.
    uint32_t quantized = 0;   // Tokens whose stored form is final; only with a staged layout.
    uint32_t min_tokens = 0;  // The strategy reserves blocks for at least so many.
    uint32_t max_tokens = 0;  // It is not expected to get longer.
    std::span<const BlockHash> names;  // The names of the prompt's full blocks.
    std::span<const KvMark> marks;
    std::vector<BlockTable> tables;    // [group]
    std::vector<TokenId> tail_tokens;  // Computed after `tail`.
    WindowEnds ends;
  };
  // What Reserve takes from one group.
  struct Demand {
    uint32_t fresh = 0;  // New blocks at the table's end.
    bool copy = false;   // The partial block is shared: copy it.
    bool take = false;   // It is shared with the tree only, which gives it up.
  };

  explicit KvCache(const Options& options);

  Sequence& At(SequenceId id) { return const_cast<Sequence&>(std::as_const(*this).At(id)); }
  const Sequence& At(SequenceId id) const {
    KV_CHECK(Index(id) < sequences_.size() && sequences_[Index(id)].open);
    return sequences_[Index(id)];
  }
  bool HasOwnRoom(const Sequence& sequence, uint32_t token_count) const;
  std::optional<SequenceId> TakeSequence();
  uint32_t BlocksFor(uint32_t tokens) const { return layout_.BlocksFor(tokens); }
  uint32_t FullBlocks(const Sequence& sequence) const;  // Counts its named blocks.
  uint32_t group_count() const { return layout_.group_count(); }
  uint32_t FindHit(const KvPrompt& prompt, size_t limit) const;
  void Start(Sequence& sequence, const KvPrompt& prompt, uint32_t token_count);
  void BeginTurn(Sequence& sequence);
  void EndTurn(const Sequence& sequence, NodeId last);
  void KeepWindows(const Sequence& sequence, NodeId node);
  void KeepLastWindows(Sequence& sequence, NodeId last);
  void EndEarlierProtections(const Sequence& sequence, NodeId last);
  void RenewWindows(const Sequence& sequence, NodeId last);
  void DropOutsideWindows(Sequence& sequence);
  BlockHash NextName(const Sequence& sequence, std::span<const TokenId> tokens) const;
  void NameFullBlock(Sequence& sequence);
  NodeId NamePartialBlock(const Sequence& sequence);
  NodeId InsertTail(const Sequence& sequence, const BlockHash& name);
  NodeId InsertNode(const Sequence& sequence, const BlockHash& name,
                    std::span<const TokenId> tokens, std::array<BlockId, kMaxKvGroups> blocks);
  void NoteUseOfTwin(const Sequence& sequence, NodeId twin);
  void UseTwin(Sequence& sequence, NodeId twin);

  bool NeedsCopy(const Sequence& sequence, uint32_t group) const;
  bool TakesLeafOver(const Sequence& sequence) const;
  uint32_t TableSize(const Sequence& sequence, uint32_t token_count, uint32_t group) const;
  bool PlanDemands(SequenceId id, uint32_t token_count, std::span<Demand> demands) const;
  bool FitsAlone(const Sequence& sequence, uint32_t token_count) const;
  void CopyTail(Sequence& sequence, uint32_t group, std::vector<KvCopy>* copies);
  uint32_t ReservedTokens(uint32_t max_tokens) const;

  double EmptySlots(const Sequence& sequence, uint32_t group) const;
  void CheckSequence(const Sequence& sequence) const;

  const KvLayout layout_;
  const KvStrategy strategy_;
  const uint32_t max_sequence_tokens_;
  CachedBlocks blocks_;
  PrefixTree& tree_;  // That of blocks_.
  KvPins pins_;
  KvListing listing_;
  std::vector<Sequence> sequences_;  // [max_sequences]
  std::vector<uint32_t> free_sequences_;
  mutable std::vector<NodeId> path_;  // Scratch: the nodes of a prefix.
  bool whole_hits_ = false;
  KvCounters counters_;
  std::unique_ptr<Checkpoints> checkpoints_;
};

}  // namespace kvasir

#endif  // KVASIR_KV_KV_CACHE_H_
