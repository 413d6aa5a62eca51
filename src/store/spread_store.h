// SpreadStore: several stores as one. This is the whole of the distributed cache.
//
// Each run of blocks has owners among the stores (store/placement.h). A block is offered to the
// first owner and, if the map wants copies, to the next ones. Blocks never change and are named by
// their content, so the stores need not agree on anything. A block that a store lacks only costs
// time.
//
// - A run is looked up at its first owners (one more than there are copies). If a request would
//   have to compute it, it is looked up at its first 16 owners, at its owners in the previous map,
//   and at all stores that are leaving. So blocks are found however the stores have changed.
// - The answer names the blocks that one of their owners lacks, and an offer goes to exactly those
//   owners. So a store that is new or comes back empty fills with the blocks in use.
// - A question waits for a store as long as computing the blocks that it may add would take.
// - If a store fails or is silent for a second, the next owner takes its place. It is still asked,
//   and any good answer ends that.
// - Loads use all holders of a run, and avoid slow ones (store/spread_loads.h). No question waits
//   behind the blocks that a slow store is sending.
// - If a store is busy or slow, the next owner gets copies of the runs that are read, and loads go
//   there. When they are no longer read, that store evicts them.
// - A store that joins is first told to drop the roots that were dropped while it was away.
//
// Invariant: every Find with a ticket is answered once. Every load comes back once, unless a store
//            never returns it.
// Thread:    as BlockStore; any thread may call Adopt. It has no thread of its own: the stores
//            below it do the work.
#ifndef KVASIR_STORE_SPREAD_STORE_H_
#define KVASIR_STORE_SPREAD_STORE_H_

#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "store/block_store.h"
#include "store/placement.h"
#include "store/spread_loads.h"

namespace kvasir {

class SpreadStore final : public BlockStore {
 public:
  struct Options {
    // False: the first owner gets a block first (primary and replicas). True: the owner that is
    // least busy does (multi-primary).
    bool any_owner_first = false;
    // Set if the nodes move blocks among themselves (store/repair/mover.h). Runs are then placed by
    // their stored names, since a node must not learn the plain ones. A needed run is looked up at
    // every node, since blocks without a label may be anywhere.
    std::optional<BlockCodec> cluster_codec = std::nullopt;
    // Gets a line when a store becomes slow, and when that is over.
    SpreadLoads::Log log = nullptr;
  };
  struct Member {
    std::string address;  // As in the map.
    std::unique_ptr<BlockStore> store;
  };

  // `members` has a store for each address in `map`. `clock` must outlive it.
  SpreadStore(const Options& options, StoreMap map, std::vector<Member> members,
              const Clock& clock);

  // Puts another map into force at the next Poll. `added` has a store for each address in the map
  // for which this object has none. Returns the stores that are no longer needed; a store with
  // loads in flight is kept until a later call.
  [[nodiscard]] std::vector<Member> Adopt(StoreMap map, std::vector<Member> added)
      KV_EXCLUDES(mutex_);

  // `problem` tells why the map may be out of date. No drop is confirmed meanwhile, because an unknown
  // store may have copies. Any thread may call both. Null ends its use.
  void set_map_problem(std::function<std::string()> problem) KV_EXCLUDES(mutex_);

  Kind kind() const override { return Kind::kRemote; }
  bool is_sharded() const override { return is_sharded_; }
  std::string address() const override;
  void Find(StoreFind find) override;
  void Load(StoreLoad load) override;
  bool WouldQueue(const StoreLoad& load) const override;
  bool AwaitsSlowMember() const override { return loads_.AwaitsSlowNode(); }
  void Offer(StoreOffer offer) override;
  void Erase(StoreErase erase) override;
  void NoteMissedCopies(uint64_t count) override { missed_copies_ += count * copies_; }
  void Poll(StoreReplies* replies) override;
  void DropRoot(const BlockHash& root) override KV_EXCLUDES(mutex_);
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override
      KV_EXCLUDES(mutex_);
  std::vector<std::shared_ptr<const OwnerlessSearch>> SearchOwnerless() override
      KV_EXCLUDES(mutex_);
  StoreNumbers numbers() const override KV_EXCLUDES(mutex_);
  bool Recover() override;
  std::string problem() const override KV_EXCLUDES(mutex_);
  // Without failed stores that have left the map, because they are not expected to work.
  std::vector<StoreMember> members() const override KV_EXCLUDES(mutex_);

 private:
  // A store, for all threads.
  struct Owned {
    std::unique_ptr<BlockStore> store;
    std::atomic<bool> in_use = false;  // Set and cleared by the thread that polls.
    bool has_left = false;             // It is only in the previous map. Guarded by mutex_.
    std::atomic<uint64_t> repaired_blocks = 0;
    SpreadLoads::Numbers loads;
    uint32_t awaited = 0;  // Answers that have not come. For the thread that polls.
  };
  // A store in use, for the thread that polls.
  struct Node {
    BlockStore* store = nullptr;
    Owned* owned = nullptr;
    std::string address;
    bool removed = false;         // From the map; it stays until its loads have ended.
    bool failing = false;         // Its last answer said so.
    bool silent = false;          // It owes an answer for too long, and no question waits for it.
    TimeUs asked_at = 0;          // When it got its last question.
    TimeUs heard_at = 0;          // When it last answered one.
    uint64_t dropped_blocks = 0;  // As far as they are in missed_copies_.
    bool busy = false;            // Or slow, as of the last Look.
    uint64_t offers = 0;          // So far.

    bool works() const { return !failing && !silent; }
  };
  using NodeId = SpreadLoads::NodeId;  // Never used again for another node.
  // How one list of nodes divides the runs.
  struct Division {
    Placement placement;
    std::vector<NodeId> nodes;  // In the order of the map.
  };
  struct Owner {
    NodeId node = 0;
    uint32_t bit = 0;  // In StoreOffer::holders.
  };
  // What one node was asked, and what it holds of one run.
  struct Part {
    NodeId node = 0;
    bool answered = false;
    bool awaited = true;
    std::vector<uint32_t> runs;
  };
  struct Holding {
    NodeId node = 0;
    uint32_t run = 0;
    SpreadLoads::Held groups{};
  };
  // A question to all owners of a prefix. Kept for a while after the answer, for the loads that
  // follow.
  struct Question {
    StoreReplies::Found found;
    TimeUs asked_at = 0;
    TimeUs answer_at = 0;  // With the answers so far.
    TimeUs patience_us = 0;
    uint32_t first = 0;  // These three as in StoreFind.
    uint32_t needed = 0;
    uint32_t group_count = 0;
    std::vector<BlockHash> runs;  // The name of each.
    bool answered = false;
    std::vector<Part> parts;
    std::vector<Holding> holdings;  // One for each node that answered, even if it holds nothing.
  };
  struct DroppedRoot {
    BlockHash root;
    TimeUs at = 0;  // Unix time.
  };

  void TakeMap() KV_EXCLUDES(mutex_);
  void ReleaseIfRemoved(NodeId id);
  Division Divide(Partitioner partitioner, const std::vector<StoreMap::Node>& nodes) const;
  BlockHash PlacedName(const BlockHash& run) const;
  void Look(TimeUs now);
  std::vector<Owner> OwnersOf(const Division& division, const BlockHash& run, uint32_t count) const;
  std::vector<NodeId> NodesToAsk(const BlockHash& run, bool needed) const;
  void AskParts(const StoreFind& find, uint64_t number, Question& question);
  const Question* FindQuestion(uint64_t ticket) const;
  void TakeFound(Node& node, NodeId id, const StoreReplies::Found& found);
  static TimeUs PatienceOf(const Question& question);
  void AddTooFewCopies(const Question& question, uint32_t run, StoreReplies::Found* found) const;
  void Answer(Question& question);
  void PassOverBackedUp(Question& question) const;
  void AnswerQuestions();
  std::vector<SpreadLoads::Source> SourcesOf(const StoreLoad& load) const;
  void PollNodes();
  void ReportMissedCopies();
  static uint64_t OffersUnderWay(const Node& node);

  const Options options_;
  const Clock& clock_;

  mutable Mutex mutex_;
  std::map<std::string, Owned> stores_ KV_GUARDED_BY(mutex_);  // By address.
  std::function<std::string()> map_problem_ KV_GUARDED_BY(mutex_);
  std::optional<StoreMap> next_map_ KV_GUARDED_BY(mutex_);
  std::atomic<bool> has_next_map_ = false;
  std::atomic<bool> is_sharded_ = false;
  std::atomic<uint64_t> drop_count_ = 0;
  std::atomic<uint64_t> missed_copies_ = 0;
  // The latest ones, by drop_count_ after their last drops; and those numbers by root.
  std::map<uint64_t, DroppedRoot> dropped_ KV_GUARDED_BY(mutex_);
  std::map<BlockHash, uint64_t> drop_numbers_ KV_GUARDED_BY(mutex_);
  // By address of a store that is gone: it has confirmed the drops up to this number.
  std::map<std::string, uint64_t> confirmed_drops_ KV_GUARDED_BY(mutex_);

  // The rest belongs to the thread that polls.
  uint32_t copies_ = 1;
  std::map<NodeId, Node> nodes_;
  NodeId next_node_ = 1;
  Division now_;
  Division before_;              // Without nodes if the map has no predecessor.
  std::vector<NodeId> leaving_;  // Nodes that are asked as long as they answer.
  uint32_t passed_ = 0;          // Nodes that were failing, silent or busy at the last Look.
  uint32_t awaited_ = 0;         // Outstanding answers of all nodes.
  std::map<uint64_t, Question> questions_;  // By number.
  std::set<uint64_t> open_questions_;       // Some of their parts may still answer.
  std::deque<uint64_t> kept_questions_;     // The others, oldest first.
  uint64_t next_question_ = 1;
  uint64_t reported_copies_ = 0;  // The part of missed_copies_ that a node was told.
  TimeUs report_at_ = 0;
  SpreadLoads loads_{options_.log};
  StoreReplies replies_;    // For the caller.
  StoreReplies from_node_;  // Scratch of Poll.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_SPREAD_STORE_H_
