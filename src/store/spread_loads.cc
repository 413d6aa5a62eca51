#include "store/spread_loads.h"

#include <algorithm>
#include <memory>
#include <span>
#include <tuple>

#include "base/check.h"
#include "base/status.h"

namespace kvasir {
namespace {

constexpr uint64_t kMaxSlices = 4, kMinSliceBytes = 1 << 20;
// From this size on, two holders share a load, because a slow one shows only beside another.
constexpr uint64_t kMinSharedBytes = 512 << 10;
// A node's window is full when at least this many slices and bytes are in flight. Two holders then
// have a whole run in flight, which is as much as the engine inserts between two steps.
constexpr uint64_t kWindowSlices = 2, kWindowBytes = 8 << 20;
// For this long, slices are kept for holders that have not answered yet.
constexpr TimeUs kAwaitHoldersUs = 50'000;
constexpr TimeUs kProbePauseUs = 5'000'000, kProbeLimitUs = 10'000'000;
// When a probe has been due for this long, the blocks of a cut slice count as having arrived.
constexpr TimeUs kAwaitUnwantedUs = 60'000'000;

uint64_t BufferBytesOf(std::span<const StoreLoad::Block> blocks) {
  uint64_t bytes = 0;
  for (const StoreLoad::Block& block : blocks) bytes += block.buffer.bytes().size();
  return bytes;
}

// A load of the same run, without blocks.
StoreLoad EmptyLoadLike(const StoreLoad& load, TimeUs deadline) {
  return {
      .root = load.root, .run = load.run, .first = load.first, .blocks = {}, .deadline = deadline};
}

}  // namespace

void SpreadLoads::AddNode(NodeId id, std::string address, BlockStore& store, Numbers& numbers) {
  numbers.is_slow = false;
  nodes_.emplace(id, Node{std::move(address), store, numbers});
  paces_.Add(id);
}

void SpreadLoads::RemoveNode(NodeId id) {
  nodes_.erase(id);
  paces_.Remove(id);
  for (Loading& loading : loadings_) {
    std::erase_if(loading.sources, [id](const Source& source) { return source.node == id; });
  }
}

void SpreadLoads::NoteAnswer(NodeId id, bool failed) {
  Node& node = nodes_.at(id);
  node.works = !failed;
  node.sends_unwanted = false;
}

void SpreadLoads::NoteHeld(uint64_t ticket, uint32_t run, NodeId id, const Held& held) {
  for (Loading& loading : loadings_) {
    if (loading.load.ticket != ticket || loading.load.first / kRunBlocks != run) continue;
    const auto source = std::ranges::find(loading.sources, id, &Source::node);
    if (source != loading.sources.end()) source->held = held;
  }
}

bool SpreadLoads::IsBackedUp(NodeId id) const {
  return paces_.is_slow(id) && (HasLoadInFlight(id) || nodes_.at(id).sends_unwanted);
}

bool SpreadLoads::AwaitsSlowNode() const {
  return std::ranges::any_of(loadings_, [this](const Loading& loading) {
    return std::ranges::any_of(loading.slices, [this](const Slice& slice) {
      return slice.state == Slice::State::kSent && paces_.is_slow(slice.node);
    });
  });
}

void SpreadLoads::Start(StoreLoad load, std::vector<Source> sources, TimeUs now) {
  Loading& loading = loadings_.emplace_back(Loading{std::move(load), std::move(sources), now});
  const std::vector<StoreLoad::Block>& blocks = loading.load.blocks;
  uint32_t index_in_run = loading.load.first % kRunBlocks;
  for (size_t i = 0; i < blocks.size(); ++i) {
    if (i > 0 && blocks[i].name != blocks[i - 1].name) ++index_in_run;
    KV_CHECK_LT(index_in_run, kRunBlocks);
    loading.indices_in_run.push_back(index_in_run);
  }
  const uint64_t bytes = BufferBytesOf(blocks);
  const uint64_t min_count = bytes >= kMinSharedBytes && loading.sources.size() > 1 ? 2 : 1;
  const size_t count = std::min<size_t>(
      blocks.size(), std::clamp<uint64_t>(bytes / kMinSliceBytes, min_count, kMaxSlices));
  for (size_t i = 0; i < count; ++i) {
    const size_t begin = blocks.size() * i / count;
    loading.slices.push_back({begin, begin, blocks.size() * (i + 1) / count});
  }
  Dispatch(now);
}

SpreadLoads::Candidates SpreadLoads::CandidatesFor(const Loading& loading,
                                                   const Slice& slice) const {
  Candidates candidates;
  std::tuple<bool, bool, bool, bool> best_rank;
  for (const auto& [id, held] : loading.sources) {
    if (!held.has_value()) {
      candidates.expects_more |= IsHealthy(id);
      continue;
    }
    const auto rest = std::span(*held).subspan(loading.indices_in_run[slice.next]);
    if (std::ranges::max(rest) == 0 || slice.tried.contains(id)) continue;
    // A node with only later blocks may have got this one since its answer.
    const bool lacks_next = (rest[0] >> loading.load.blocks[slice.next].group & 1) == 0;
    if (!lacks_next && IsHealthy(id)) ++candidates.healthy_count;
    const std::tuple rank(lacks_next, !nodes_.at(id).works, paces_.is_slow(id), paces_.is_busy(id));
    if (candidates.best.empty() || rank < best_rank) {
      candidates.best.clear();
      best_rank = rank;
    }
    if (rank == best_rank) candidates.best.push_back(id);
  }
  return candidates;
}

void SpreadLoads::Dispatch(TimeUs now) {
  paces_.FindBusy(now);
  std::set<NodeId> wanted;
  for (Loading& loading : loadings_) {
    for (Slice& slice : loading.slices) {
      if (slice.state == Slice::State::kWaiting) TrySend(loading, slice, wanted, now);
      if (slice.state == Slice::State::kSent) Hedge(loading, slice);
    }
  }
}

// `wanted` has the nodes for which earlier slices wait.
void SpreadLoads::TrySend(Loading& loading, Slice& slice, std::set<NodeId>& wanted, TimeUs now) {
  StoreLoad& load = loading.load;
  const Candidates candidates = CandidatesFor(loading, slice);
  const bool awaits_holders = candidates.expects_more && now < loading.began + kAwaitHoldersUs;
  if (candidates.best.empty() && awaits_holders && now < load.deadline) return;
  if (candidates.best.empty() || now >= load.deadline) {
    if (!candidates.best.empty()) load.ended_at = now;  // It is late, and has not failed.
    slice.state = Slice::State::kEnded;
    return;
  }
  const NodeId id = std::ranges::min(candidates.best, {},
                                     [this](NodeId each) { return paces_.in_flight_bytes(each); });
  // If the first node to answer got all slices, there would be no pace to compare it with.
  const bool would_get_all = loading.slices.size() > 1 && &slice == &loading.slices.back() &&
                             candidates.best.size() == 1 && HasLoadInFlight(id);
  if (awaits_holders && (paces_.is_slow(id) || would_get_all)) return;
  // A slice without a choice gains nothing by waiting, but must not overtake those that wait.
  const bool has_choice =
      candidates.best.size() > 1 || candidates.healthy_count > 1 || candidates.expects_more;
  const bool is_full =
      paces_.in_flight_count(id) >= kWindowSlices && paces_.in_flight_bytes(id) >= kWindowBytes;
  if (is_full && (has_choice || wanted.contains(id))) {
    wanted.insert(candidates.best.begin(), candidates.best.end());
    return;
  }
  // Time is left for the others, should this one hang before it is known to be slow.
  const int64_t tries = std::max<int64_t>(1, candidates.healthy_count);
  StoreLoad part =
      EmptyLoadLike(load, load.deadline == kNever ? kNever : now + (load.deadline - now) / tries);
  for (size_t i = slice.next; i < slice.end; ++i) {
    const StoreLoad::Block& block = load.blocks[i];
    part.blocks.push_back({block.name, block.group, block.buffer.Share()});
  }
  slice.state = Slice::State::kSent;
  slice.node = id;
  slice.ticket = Send(id, std::move(part), now);
}

// Returns the ticket of the reply.
uint64_t SpreadLoads::Send(NodeId id, StoreLoad load, TimeUs now) {
  const uint64_t ticket = load.ticket = next_ticket_++;
  paces_.Begin(id, ticket, BufferBytesOf(load.blocks), now);
  nodes_.at(id).store.Load(std::move(load));
  return ticket;
}

// The count keeps a slice from circling among nodes that are slow by turns.
void SpreadLoads::Hedge(const Loading& loading, Slice& slice) {
  if (!paces_.is_slow(slice.node) || slice.recall_count >= loading.sources.size()) return;
  if (CandidatesFor(loading, slice).healthy_count == 0) return;
  slice.state = Slice::State::kRecalled;
  ++slice.recall_count;
  nodes_.at(slice.node).store.Recall(slice.ticket);
}

void SpreadLoads::Take(NodeId id, StoreLoad reply, TimeUs now) {
  if (reply.ended_at == 0) reply.ended_at = now;
  if (reply.ticket == probe_ticket_) {
    probe_ticket_ = 0;
    nodes_.at(id).probe_at = reply.ended_at + kProbePauseUs;
    return Measure(id, reply, /*was_recalled=*/false, /*in_whole_run=*/false);
  }
  for (Loading& loading : loadings_) {
    const auto slice = std::ranges::find(loading.slices, reply.ticket, &Slice::ticket);
    if (slice == loading.slices.end()) continue;
    const bool was_recalled = slice->state == Slice::State::kRecalled;
    Measure(id, reply, was_recalled, /*in_whole_run=*/loading.load.blocks.size() >= kRunBlocks);
    loading.load.ended_at = std::max(loading.load.ended_at, reply.ended_at);
    slice->next += reply.loaded;
    slice->state = slice->next == slice->end ? Slice::State::kEnded : Slice::State::kWaiting;
    if (was_recalled) {
      nodes_.at(id).numbers.hedged_blocks += slice->end - slice->next;
    } else {
      slice->tried.insert(id);
    }
    if (slice->next == slice->end && probe_ticket_ == 0) Probe(loading, *slice, now);
    return;
  }
}

void SpreadLoads::Measure(NodeId id, const StoreLoad& reply, bool was_recalled, bool in_whole_run) {
  Node& node = nodes_.at(id);
  const bool was_cut =
      reply.loaded < reply.blocks.size() && (was_recalled || reply.ended_at >= reply.deadline);
  node.sends_unwanted = was_cut;
  if (was_cut) node.probe_at = std::max(node.probe_at, reply.ended_at);
  const uint64_t bytes = BufferBytesOf(std::span(reply.blocks).first(reply.loaded));
  node.numbers.load_us +=
      paces_.End(id, {reply.ticket, bytes, was_cut, in_whole_run, reply.ended_at});
}

// A slice that has just arrived makes a fair test: a slow holder has said that it has these blocks,
// and the pace of another node is fresh. The probe has its own memory, so it holds up no load.
void SpreadLoads::Probe(const Loading& loading, const Slice& slice, TimeUs now) {
  const auto source = std::ranges::find_if(loading.sources, [&](const Source& each) {
    const Node& node = nodes_.at(each.node);
    return node.numbers.is_slow && now >= node.probe_at && !IsBackedUp(each.node) &&
           each.node != slice.node &&
           each.held.value_or(Held())[loading.indices_in_run[slice.begin]] != 0;
  });
  if (source == loading.sources.end()) return;
  StoreLoad probe = EmptyLoadLike(loading.load, now + kProbeLimitUs);
  for (size_t i = slice.begin; i < slice.end; ++i) {
    const StoreLoad::Block& block = loading.load.blocks[i];
    const size_t bytes = block.buffer.bytes().size();
    // Left untouched, so that the page faults fall to the store's thread.
    const std::shared_ptr<std::byte[]> memory = std::make_unique_for_overwrite<std::byte[]>(bytes);
    probe.blocks.push_back({block.name, block.group, BlockBuffer({memory.get(), bytes}, memory)});
  }
  probe_ticket_ = Send(source->node, std::move(probe), now);
}

void SpreadLoads::Advance(TimeUs now, std::vector<StoreLoad>* ended) {
  paces_.FindSlow(now);
  ReportSlowNodes(now);
  for (auto& [id, node] : nodes_) node.sends_unwanted &= now < node.probe_at + kAwaitUnwantedUs;
  Dispatch(now);
  const auto has_ended = [](const Slice& slice) { return slice.state == Slice::State::kEnded; };
  for (auto loading = loadings_.begin(); loading != loadings_.end();) {
    if (!std::ranges::all_of(loading->slices, has_ended)) {
      ++loading;
      continue;
    }
    StoreLoad& load = ended->emplace_back(std::move(loading->load));
    for (const Slice& slice : loading->slices) {
      load.loaded = static_cast<uint32_t>(slice.next);
      if (slice.next < slice.end) break;
    }
    loading = loadings_.erase(loading);
  }
}

void SpreadLoads::ReportSlowNodes(TimeUs now) {
  for (auto& [id, node] : nodes_) {
    const bool is_slow = paces_.is_slow(id);
    if (node.numbers.is_slow.exchange(is_slow) == is_slow) continue;
    node.probe_at = now + kProbePauseUs;
    if (log_ == nullptr) continue;
    log_(fmt::format("the store {} {}", node.address,
                     is_slow ? "is much slower than the others, so replicas are read instead where "
                               "they exist; check its network and disk"
                             : "keeps up with the others again"));
  }
}

}  // namespace kvasir
