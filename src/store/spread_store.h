// SpreadStore: several stores as one. This is the whole of the distributed cache.
//
// Each run of blocks has owners among the stores (store/placement.h). A block is offered to the
// first owner and, if the map wants copies, to the next ones. Blocks never change and are named by
// their content, so the stores need not agree on anything. A block that a store lacks only costs
// time.
//
// - A run is looked up at its first owners (one more than there are copies), at its owners in the
//   previous map, and at all stores that are leaving. So blocks are found after a store was added,
//   removed or down.
// - Read repair: if one of the first owners lacks a block that another store had, it gets a copy.
//   So a store that is new or comes back empty fills with the blocks in use, and no others move.
// - A store that does not answer in time gets no requests for one second, and for twice as long
//   after each further failure. The next owner takes its place.
// - A store is busy if its loads take much longer than those of others. The next owner then gets
//   copies of the runs that are read, and loads go there. When they are no longer read, that store
//   evicts them.
// - A store that joins is first told to drop the roots that were dropped while it was away.
//
// Invariant: every Find with a ticket is answered once. Every load comes back once, unless a store
//            never returns it.
// Thread:    as BlockStore; any thread may call Adopt. It has no thread of its own: the stores
//            below it do the work.
#ifndef KVASIR_STORE_SPREAD_STORE_H_
#define KVASIR_STORE_SPREAD_STORE_H_

#include <array>
#include <atomic>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <unordered_map>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "base/mutex.h"
#include "store/block_store.h"
#include "store/placement.h"

namespace kvasir {

class SpreadStore final : public BlockStore {
 public:
  struct Options {
    // False: the first owner gets a block first (primary and replicas). True: the owner that is
    // least busy does (multi-primary).
    bool any_owner_first = false;
  };
  struct Member {
    std::string address;  // As in the map.
    std::unique_ptr<BlockStore> store;
  };

  // `members` has a store for each address in `map`. `clock` must outlive it.
  SpreadStore(const Options& options, StoreMap map, std::vector<Member> members,
              std::shared_ptr<BlockBuffers> buffers, const Clock& clock);

  // Puts another map into force at the next Poll. `added` has a store for each address in the map
  // for which this object has none. Returns the stores that are no longer needed; a store with
  // loads in flight is kept until a later call.
  [[nodiscard]] std::vector<Member> Adopt(StoreMap map, std::vector<Member> added)
      KV_EXCLUDES(mutex_);

  Kind kind() const override { return Kind::kRemote; }
  void Find(StoreFind find) override;
  void Load(StoreLoad load) override;
  void Offer(StoreOffer offer) override;
  void Poll(StoreReplies* replies) override;
  void DropRoot(const BlockHash& root) override KV_EXCLUDES(mutex_);
  std::vector<UnconfirmedDrop> UnconfirmedDrops(const BlockHash& root) const override
      KV_EXCLUDES(mutex_);
  StoreNumbers numbers() const override KV_EXCLUDES(mutex_);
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
    uint32_t awaited = 0;  // Replies that have not come. For the thread that polls.
  };
  // A store in use, for the thread that polls.
  struct Node {
    BlockStore* store = nullptr;
    Owned* owned = nullptr;
    std::string address;
    bool removed = false;  // From the map; it stays until its loads have ended.
    GrowingPause silence{1'000'000,
                         60'000'000};  // It is passed over after it did not answer in time.
    double load_us = 0;                // Mean time to load a whole run; 0: unknown.
    TimeUs measured_at = 0;
    bool busy = false;    // As of the last Look.
    uint32_t loads = 0;   // In flight.
    uint64_t offers = 0;  // So far.
  };
  using NodeId = uint32_t;  // Never used again for another node.
  // How one list of nodes divides the runs.
  struct Division {
    Placement placement;
    std::vector<NodeId> nodes;  // In the order of the map.
  };
  // What one node was asked, and what it holds of one run.
  struct Part {
    NodeId node = 0;
    bool answered = false;
    std::vector<uint32_t> runs;
  };
  struct Holding {
    NodeId node = 0;
    uint32_t run = 0;
    std::array<uint8_t, kRunBlocks> groups{};  // [block] As in StoreReplies::Found.
  };
  // A question to all owners of a prefix. Kept for a while after the answer, for the loads that
  // follow.
  struct Question {
    StoreReplies::Found found;
    TimeUs asked_at = 0;
    uint32_t waiting = 0;  // Parts without an answer.
    bool answered = false;
    std::vector<Part> parts;
    std::vector<Holding> holdings;  // One for each node that answered, even if it holds nothing.
  };
  struct Loading {
    uint64_t ticket = 0;
    TimeUs deadline = 0;
    std::vector<StoreLoad::Block> loaded;  // From the nodes that were asked before.
    std::vector<NodeId> nodes;             // Still to be asked, the next one last.
    NodeId node = 0;                       // The node that is being asked.
    TimeUs asked_at = 0;                   // When `node` was asked.
    uint64_t drop_count = 0;               // drop_count_ when the load began.
  };
  struct DroppedRoot {
    uint64_t number = 0;  // drop_count_ after its last drop.
    BlockHash root;
  };

  void TakeMap() KV_EXCLUDES(mutex_);
  void ReleaseIfRemoved(NodeId id);
  Division Divide(Partitioner partitioner, const std::vector<StoreMap::Node>& nodes) const;
  void Look(TimeUs now);
  void AddOwners(const Division& division, const BlockHash& run, uint32_t count, TimeUs now,
                 std::vector<NodeId>* owners) const;
  std::vector<NodeId> NodesToAsk(const BlockHash& run, TimeUs now) const;
  Question* FindQuestion(uint64_t ticket);
  void TakeFound(Node& node, NodeId id, StoreReplies::Found found);
  void Answer(Question& question);
  static void PassOver(Node& node, TimeUs now);
  void PassOverTheSilent();
  void TakeLoaded(Node& node, StoreLoad load);
  void AskNext(Loading loading, StoreLoad rest);
  void Repair(const StoreLoad& load);
  static uint64_t OffersUnderWay(const Node& node);

  const Options options_;
  const std::shared_ptr<BlockBuffers> buffers_;
  const Clock& clock_;

  mutable Mutex mutex_;
  std::map<std::string, Owned> stores_ KV_GUARDED_BY(mutex_);  // By address.
  std::optional<StoreMap> next_map_ KV_GUARDED_BY(mutex_);
  std::atomic<bool> has_next_map_ = false;
  std::atomic<uint64_t> drop_count_ = 0;
  std::deque<DroppedRoot> dropped_ KV_GUARDED_BY(mutex_);  // The latest ones, oldest first.
  // By address of a store that is gone: it has confirmed the drops up to this number.
  std::map<std::string, uint64_t> confirmed_drops_ KV_GUARDED_BY(mutex_);

  // The rest belongs to the thread that polls.
  uint32_t copies_ = 1;
  std::map<NodeId, Node> nodes_;
  NodeId next_node_ = 1;
  Division now_;
  Division before_;              // Without nodes if the map has no predecessor.
  std::vector<NodeId> leaving_;  // Nodes that are asked as long as they answer.
  uint32_t passed_ = 0;          // Nodes that were silent or busy at the last Look.
  uint32_t awaited_ = 0;         // Outstanding replies of all nodes.
  std::deque<Question> questions_;
  uint64_t first_question_ = 1;    // The number of questions_[0]; the others follow.
  uint64_t first_unanswered_ = 1;  // All before this one are answered.
  uint64_t next_load_ = 1;
  std::unordered_map<uint64_t, Loading> loadings_;  // By our ticket.
  size_t repair_bytes_ = 0;  // Bytes that repairs may copy until the next Poll.
  StoreReplies replies_;     // For the caller.
  StoreReplies from_node_;   // Scratch of Poll.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_SPREAD_STORE_H_
