// SpreadLoads: decides which node of a distributed cache (SpreadStore) delivers which KV blocks.
//
// A *load* asks for blocks of one *run*: 16 consecutive blocks that are stored together, with
// replicas on several nodes. A *holder* is a node that has said that it has them.
//
// - A large load is cut into slices. Each node has a window, which limits its slices in flight. A
//   slice with several holders waits until one of them has room. So all replicas work at once, and
//   a faster node delivers more.
// - If a node lacks a block or fails, the next holder is asked for the rest of the slice.
// - Hedging: the slices of a slow node (store/node_paces.h) are *recalled*, that is cancelled, and
//   another holder fills the same buffers. That reads at most one window twice. The slow node is
//   still asked if no other one has the blocks.
// - To see whether a slow node has recovered, it is now and then asked for a slice that another
//   node has delivered. No request waits for such a *probe*.
//
// Invariant: at most one node is writing to a buffer. Every load comes back once, with its blocks
//            in their order, unless a node never returns a slice.
// Thread:    the one that polls the SpreadStore. Source: Dean and Barroso 2013, The Tail at Scale.
#ifndef KVASIR_STORE_SPREAD_LOADS_H_
#define KVASIR_STORE_SPREAD_LOADS_H_

#include <array>
#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "store/block_store.h"
#include "store/node_paces.h"

namespace kvasir {

class SpreadLoads {
 public:
  using NodeId = NodePaces::NodeId;
  using Log = std::function<void(const std::string& line)>;
  // Which blocks of a run a node has, by their index in the run. Bit g of an element is set if it
  // has that block's KV for the layer group g, as in StoreReplies::Found::groups.
  using Held = std::array<uint8_t, kRunBlocks>;
  // A node's metrics, as StoreMember describes them. Any thread may read them.
  struct Numbers {
    std::atomic<bool> is_slow = false;
    std::atomic<TimeUs> load_us = 0;
    std::atomic<uint64_t> hedged_blocks = 0;
  };
  // A node that may have blocks of a run.
  struct Source {
    NodeId node = 0;
    std::optional<Held> held;  // nullopt: it has not answered yet.
  };

  // `log` may be empty.
  explicit SpreadLoads(Log log) : log_(std::move(log)) {}

  // `store` and `numbers` must live until RemoveNode, which REQUIRES that no load is in flight
  // there.
  void AddNode(NodeId id, std::string address, BlockStore& store, Numbers& numbers);
  void RemoveNode(NodeId id);
  // Call NoteAnswer when the node has answered a lookup (StoreFind), and NoteSilence when it has
  // been silent for too long. After a silence or an answer that has `failed`, other holders are
  // preferred until the node answers again.
  void NoteAnswer(NodeId id, bool failed);
  void NoteSilence(NodeId id) { nodes_.at(id).works = false; }
  // Fills in Source::held when a node answers a lookup after the loads have begun. It applies to
  // the loads of that run whose StoreLoad::ticket is `ticket`. `run` is the index of the run in the
  // prompt.
  void NoteHeld(uint64_t ticket, uint32_t run, NodeId id, const Held& held);

  // Begins a load, whose result Advance returns. Among equally good sources, the first is
  // preferred.
  void Start(StoreLoad load, std::vector<Source> sources, TimeUs now);
  // Takes a load that the node's store has returned from Poll. Call Advance after the last one.
  void Take(NodeId id, StoreLoad reply, TimeUs now);
  // Hedges, sends the slices that can start, and appends the loads that have ended, with `loaded`
  // set. Call it regularly even without replies, because it also notices slow nodes and deadlines.
  void Advance(TimeUs now, std::vector<StoreLoad>* ended);

  // NodePaces defines "busy" and "slow".
  void FindBusy(TimeUs now) { paces_.FindBusy(now); }
  bool IsBusyOrSlow(NodeId id) const { return paces_.is_busy(id) || paces_.is_slow(id); }
  // Whether the node is slow, and its answer to a lookup would have to wait behind blocks.
  bool IsBackedUp(NodeId id) const;
  bool HasLoadInFlight(NodeId id) const { return paces_.in_flight_count(id) > 0; }
  bool IsFree(NodeId id) const { return !HasLoadInFlight(id) && !paces_.is_slow(id); }
  // Whether a slow node has a slice that no replica takes over.
  bool AwaitsSlowNode() const;
  bool idle() const { return loadings_.empty() && probe_ticket_ == 0; }

 private:
  struct Node {
    std::string address;
    BlockStore& store;
    Numbers& numbers;
    bool works = true;            // Its last lookup has neither failed nor gone unanswered.
    bool sends_unwanted = false;  // It may still be sending a slice that was recalled or timed out.
    TimeUs probe_at = 0;          // It gets no probe before this.
  };
  // The blocks [begin, end) of a load. Those before `next` have arrived.
  struct Slice {
    enum class State : uint8_t { kWaiting, kSent, kRecalled, kEnded };

    size_t begin = 0;
    size_t next = 0;
    size_t end = 0;
    State state = State::kWaiting;
    NodeId node = 0;  // Where it was sent last, and with which ticket.
    uint64_t ticket = 0;
    size_t recall_count = 0;
    std::set<NodeId> tried = {};  // The nodes that have answered, and are not asked again.
  };
  // A load in progress.
  struct Loading {
    StoreLoad load;
    std::vector<Source> sources;
    TimeUs began = 0;
    std::vector<uint32_t> indices_in_run = {};  // For each block of the load.
    std::vector<Slice> slices = {};
  };
  // The sources that may be asked for the rest of a slice.
  struct Candidates {
    std::vector<NodeId> best;   // Equally good ones.
    int64_t healthy_count = 0;  // All that work and are not slow.
    bool expects_more = false;  // A healthy source has not answered yet.
  };

  bool IsHealthy(NodeId id) const { return nodes_.at(id).works && !paces_.is_slow(id); }
  Candidates CandidatesFor(const Loading& loading, const Slice& slice) const;
  void Dispatch(TimeUs now);
  void TrySend(Loading& loading, Slice& slice, std::set<NodeId>& wanted, TimeUs now);
  uint64_t Send(NodeId id, StoreLoad load, TimeUs now);
  void Measure(NodeId id, const StoreLoad& reply, bool was_recalled, bool in_whole_run);
  void Hedge(const Loading& loading, Slice& slice);
  void Probe(const Loading& loading, const Slice& slice, TimeUs now);
  void ReportSlowNodes(TimeUs now);

  const Log log_;
  NodePaces paces_;
  std::map<NodeId, Node> nodes_;
  std::list<Loading> loadings_;  // Oldest first. The callers' buffers limit their number.
  uint64_t next_ticket_ = 1;
  uint64_t probe_ticket_ = 0;  // 0: no probe is in flight.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_SPREAD_LOADS_H_
