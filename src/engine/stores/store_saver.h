// StoreSaver: decides which blocks are offered to the stores.
//
// To list a block is to put it on the way to the stores. Blocks are listed when a choice starts
// with them, and when it has computed them. Each store is asked which of them it lacks (a lookup,
// or question), and gets exactly those. The answer takes a step or more, in which a block may be
// evicted. So the next plan copies a new block out, once for all stores, and the copy waits for the
// answer. Other blocks are copied when a store has said that it lacks them.
//
// A store has room for a limited number of copies. Blocks beyond that wait in the cache, and are
// counted as lost if they are evicted first. So nothing waits for a store.
//
// The host's memory extends a GPU's, so it gets blocks of group 0 only when they near their eviction, or
// their choice may have to give way. Windows and states have small pools, and go there at once.
//
// A request also lists one tail (kv/tails.h) when it ends: its prompt's, or else its answer's.
//
// Blocks of sliding windows are listed only where a hit is likely to end (kv/window_ends.h).
// The checkpoints of recurrent layers are listed when they are due (engine/stores/due_states.h), in
// pieces (engine/stores/state_load.h).
//
// A row of a job, which is a flex request, saves less, so that jobs leave the stores to chats.
// Every store gets the prefix that the client has marked, and all the row's KV if it gives way. A
// store with a budget for jobs gets the rest while that lasts. Other stores also get the prefix
// that the row found in the cache.
//
// A request from before a clear of its root lists nothing more (GenerateRequest::may_save).
//
// It does no I/O: it adds commands to the plan.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_SAVER_H_
#define KVASIR_ENGINE_STORES_STORE_SAVER_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <optional>
#include <span>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "base/clock.h"
#include "base/lru_cache.h"
#include "engine/scheduler/active_request.h"
#include "engine/stores/due_states.h"
#include "engine/stores/store_commands.h"
#include "kv/kv_cache.h"
#include "request/store_skips.h"

namespace kvasir {

class StoreSaver {
 public:
  // The references must outlive it. Its commands are appended to `commands`.
  StoreSaver(const StoreSetup& setup, KvCache& kv, const StepCost& cost, StoreCommands& commands);

  // A choice has started to run: lists the cached blocks that it uses.
  void Start(Choice& choice, TimeUs now);
  // `sibling` was forked from `stem`, and goes on from the blocks that `stem` has listed.
  void Fork(const Choice& stem, Choice& sibling);
  // A step of the choice was committed: lists the blocks that it has filled.
  void Continue(Choice& choice);
  // The choice is about to stop running.
  void Stop(Choice& choice, bool preempted);
  // Lists all blocks of an open choice once more, because the stores lack some.
  void Repair(Choice& choice);
  // An open choice may have to give way, so the host's memory gets its blocks from now on.
  void FeedHost(Choice& choice);
  // Lists the windows and the state that an open choice needs to go on from its last block border.
  void SaveBorder(Choice& choice);
  // The server is about to stop: lists the checkpoints that were withheld, and withholds no more.
  void SaveAllStates();
  // Memory is short: for a while, no state for a chat's next turn is withheld.
  void Hurry() { due_states_.Hurry(); }
  // Lists the cached blocks and states of recent requests once more, the newest first. `stores` has a
  // bit for each store that may have missed or lost them. Those that could not keep up get them too.
  void SaveAgain(uint32_t stores);

  // Takes the stores' answers, and copies and offers what `news` has room for. Call it before
  // anything that may evict.
  void Advance(const StoreNews& news, TimeUs now);
  // Takes the blocks under a root off the lists.
  void DropRoot(const BlockHash& root);
  // A request with no_store has ended, and the cache has dropped its root.
  void ForgetPrivateRoot(const BlockHash& root) { private_roots_.erase(root); }

  bool saving() const;  // Blocks are listed.
  // The blocks and pieces of states that a store is being asked for, lacks, or is still writing.
  std::vector<CopyKey> KeysUnderWay() const;
  bool IsUnderWay(const CopyKey& key) const;
  bool IsUnderWay(size_t store, const CopyKey& key) const {
    return stores_[store].under_way.contains(key);
  }
  size_t under_way_count() const;
  // Why disks and remote stores lack blocks of the root that were due after `since`. A store is late
  // if it still has one of `awaited` under way.
  SaveFailures FailuresOf(const BlockHash& root, const ClearGeneration& generation, TimeUs since,
                          std::span<const CopyKey> awaited = {}) const;
  // Blocks that a store lacked and never got, once for each store.
  uint64_t lost_blocks() const { return lost_blocks_; }
  // Blocks of rows that were not offered, once for each store.
  uint64_t unshared_blocks() const { return unshared_blocks_; }
  // The pieces of states that were offered, once for each store.
  uint64_t saved_state_bytes() const { return saved_state_bytes_; }

 private:
  // One group of a block, for one store.
  struct Listed {
    StoreCommands::Offer offer;
    bool copied = false;
    BlockHash state_of = {};         // For a piece of a state: the block at whose end it lies,
    uint32_t piece = 0;              // and its number.
    std::vector<TokenId> tail = {};  // A tail's tokens. Its run is the name of the block before it.
  };
  struct Question {
    uint64_t ticket = 0;
    uint32_t begin = 0;        // Index in the prefix of the first name that was sent.
    TimeUs deadline = kNever;  // Set by the plan that sends it.
    std::vector<Listed> blocks;
    std::optional<StoreCommands::Find> to_repeat;  // Empty once RepeatQuestions has sent it.
    std::optional<StoreReplies::Found> answer = {};
    bool is_promised = false;
  };
  struct Store {
    BlockStore::Kind kind{};
    std::deque<Question> questions;
    // The store lacks these, and they wait for a buffer. The promised ones go first, however many they are.
    std::deque<Listed> promised, lacking;
    // The blocks of those three, and those that the store is still writing. A lookup
    // would report them missing, so they are not listed a second time.
    std::unordered_set<CopyKey, HashOfCopyKey> under_way;
    uint32_t room = 0;                    // So many more copies may be made for it in this plan.
    std::optional<uint64_t> spare_bytes;  // What is left of its budget for jobs, if it has one.
  };

  // The end of what a recent request has used.
  struct Recent {
    BlockHash root;
    BlockHash last_block = {};
    TimeUs used_at = 0;
    WindowEnds ends = {};
    OwnBlocks own;
    std::optional<BlockHash> member = {};  // As in StoreOffer.
    bool feeds_host = false;
  };
  // The latest failure to save under one root, for each kind of store.
  struct Failures {
    SaveFailures why{};
    std::array<TimeUs, kStoreKindNames.size()> at{};
  };
  static constexpr uint32_t kAllStores = UINT32_MAX;

  void Favour(const ActiveRequest& request);
  Recent UseOf(const Choice& choice) const;
  uint64_t QueuedBytes(const Store& store) const;
  uint32_t CountExemptBlocks(const Choice& choice, size_t store) const;
  uint32_t StoresFor(Choice& choice, uint32_t end, uint64_t bytes);
  void ListSkipped(Choice& choice);
  void List(Choice& choice, bool computed);
  void ListBlocks(const Recent& use, uint32_t first, bool repair, uint32_t stores);
  void ListNearEviction();
  void ListTail(Choice& choice);
  void ListDueStates(Choice* choice = nullptr);
  void ListStates(const DueStates::Prefix& prefix, uint32_t stores);
  void Ask(const StoreFind& find, const OwnBlocks& own, uint32_t begin,
           std::span<const Listed> blocks, uint32_t stores);
  void RepeatQuestions(const BlockHash& root, TimeUs now);
  void CopyNewBlocks(Question& question);
  void TakeAnswer(size_t store, Question& question, const StoreReplies::Found& found);
  bool EndsState(const Question& question) const;
  void TakeAnswers(size_t store, const StoreNews& news, TimeUs now);
  void OfferLacking(std::deque<Listed>& lacking);
  BlockId PlaceOf(const Listed& block) const;
  bool Copy(Listed& block, BlockId from);
  void Forget(const Listed& block);
  void Lose(const Listed& block);
  void NoteFailure(size_t store, const BlockHash& root, SaveFailure why);

  KvCache& kv_;
  StoreCommands& commands_;
  std::vector<Store> stores_;
  const uint32_t tail_stores_, lending_stores_;
  const uint32_t lead_blocks_;  // The host gets blocks so many allocations before their eviction.
  uint32_t host_stores_ = 0;
  uint32_t overflowed_stores_ = 0;  // They have lost blocks that may still be cached.
  std::unordered_set<BlockHash, HashOfName> private_roots_;  // Those of requests with no_store.
  DueStates due_states_;
  std::deque<Recent> recent_;                                  // The oldest first.
  TimeUs now_ = 0;                                             // As of the last plan.
  std::vector<BlockHash> names_;                               // Scratch.
  std::unordered_map<CopyKey, size_t, HashOfCopyKey> copies_;  // Indices in commands_.copies_out.
  uint32_t free_buffers_ = 0;                                  // For this plan.
  uint64_t next_ticket_ = uint64_t{1} << 61;                   // Far from the loader's tickets.
  mutable LruCache<BlockHash, Failures> failures_{4096};       // By root.
  uint64_t lost_blocks_ = 0;
  uint64_t unshared_blocks_ = 0;
  uint64_t saved_state_bytes_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_SAVER_H_
