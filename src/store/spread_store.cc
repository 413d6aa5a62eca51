#include "store/spread_store.h"

#include <algorithm>
#include <tuple>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

// How long Find waits for answers. Stores that work answer within a few milliseconds.
constexpr TimeUs kPatienceUs = 50'000;
constexpr size_t kKeptDrops = 16384;
constexpr size_t kKeptQuestions = 256;
constexpr int kPartBits = 16;  // A node's ticket is the number of the question, then of the part.

// A store is busy if a run takes longer than kBusyFactor * (time of the fastest store) + kBusyUs.
constexpr double kBusyFactor = 4, kBusyUs = 5'000;
constexpr double kNewLoadShare = 0.3;  // Weight of a new measurement in the average.
// A measurement is forgotten after this time. So a busy store that gets no loads is tried again.
constexpr TimeUs kMeasuredUs = 1'000'000;

// Copying takes time between two steps of the engine: less than a millisecond for this much.
constexpr size_t kRepairedBytesAPoll = 4 << 20;

bool Names(const std::vector<StoreMap::Node>& nodes, const std::string& address) {
  return std::any_of(nodes.begin(), nodes.end(),
                     [&](const StoreMap::Node& node) { return node.address == address; });
}

bool Names(const StoreMap& map, const std::string& address) {
  return Names(map.nodes, address) || Names(map.previous, address) || Names(map.leaving, address);
}

template <typename T>
bool Contains(const std::vector<T>& all, const T& one) {
  return std::find(all.begin(), all.end(), one) != all.end();
}

}  // namespace

SpreadStore::SpreadStore(const Options& options, StoreMap map, std::vector<Member> members,
                         std::shared_ptr<BlockBuffers> buffers, const Clock& clock)
    : options_(options),
      buffers_(std::move(buffers)),
      clock_(clock),
      now_{Placement(map.partitioner, {}), {}},
      before_(now_) {
  const std::vector<Member> unused = Adopt(std::move(map), std::move(members));
  TakeMap();
}

// The map.

std::vector<SpreadStore::Member> SpreadStore::Adopt(StoreMap map, std::vector<Member> added) {
  std::vector<Member> unused;
  MutexLock lock(mutex_);
  for (Member& member : added) {
    Owned& owned = stores_[member.address];
    if (owned.store == nullptr) {
      owned.store = std::move(member.store);
      const uint64_t confirmed = confirmed_drops_[member.address];
      for (const DroppedRoot& dropped : dropped_) {
        if (dropped.number > confirmed) owned.store->DropRoot(dropped.root);
      }
    } else {
      unused.push_back(std::move(member));
    }
  }
  for (auto each = stores_.begin(); each != stores_.end();) {
    each->second.has_left = !Names(map.nodes, each->first) && !Names(map.leaving, each->first);
    if (each->second.in_use || Names(map, each->first)) {
      ++each;
    } else {
      const BlockStore& store = *each->second.store;
      const auto is_confirmed = [&](const DroppedRoot& dropped) {
        return store.UnconfirmedDrops(dropped.root).empty();
      };
      const auto open = std::find_if_not(dropped_.begin(), dropped_.end(), is_confirmed);
      confirmed_drops_[each->first] =
          open == dropped_.end() ? drop_count_.load() : open->number - 1;
      unused.push_back({each->first, std::move(each->second.store)});
      each = stores_.erase(each);
    }
  }
  next_map_ = std::move(map);
  has_next_map_ = true;
  return unused;
}

void SpreadStore::TakeMap() {
  // If another thread holds the lock, the map waits for the next Poll.
  if (!mutex_.TryLock()) return;
  StoreMap map = *std::exchange(next_map_, std::nullopt);
  has_next_map_ = false;
  for (auto& [address, owned] : stores_) {
    if (owned.in_use || !Names(map, address)) continue;
    owned.in_use = true;
    Node& node = nodes_[next_node_++];
    node.store = owned.store.get();
    node.owned = &owned;
    node.address = address;
    awaited_ += owned.awaited;
  }
  mutex_.Unlock();
  copies_ = std::max(1u, map.copies);
  now_ = Divide(map.partitioner, map.nodes);
  // If only the epoch or the copies changed, the predecessor would name the same owners.
  if (map.previous == map.nodes && map.previous_partitioner == map.partitioner) {
    map.previous.clear();
  }
  before_ = Divide(map.previous_partitioner, map.previous);
  leaving_ = Divide(map.partitioner, map.leaving).nodes;
  std::vector<NodeId> removed;
  for (auto& [id, node] : nodes_) {
    node.removed = !Names(map, node.address);
    if (node.removed) removed.push_back(id);
  }
  for (const NodeId id : removed) ReleaseIfRemoved(id);
}

SpreadStore::Division SpreadStore::Divide(Partitioner partitioner,
                                          const std::vector<StoreMap::Node>& nodes) const {
  Division division{Placement(partitioner, nodes), {}};
  for (const StoreMap::Node& wanted : nodes) {
    const auto node = std::find_if(nodes_.begin(), nodes_.end(), [&](const auto& each) {
      return each.second.address == wanted.address;
    });
    // 0 is no node: the caller has no store for this address, and the next owner stands in.
    division.nodes.push_back(node == nodes_.end() ? 0 : node->first);
  }
  return division;
}

// Forgets a node that is in no map and has returned all loads. The next Adopt returns its store.
void SpreadStore::ReleaseIfRemoved(NodeId id) {
  const auto node = nodes_.find(id);
  if (!node->second.removed || node->second.loads > 0) return;
  awaited_ -= node->second.owned->awaited;
  node->second.owned->in_use = false;  // From now on, Adopt may destroy it.
  nodes_.erase(node);
}

// Choosing owners.

// Decides which nodes are busy.
void SpreadStore::Look(TimeUs now) {
  double fastest_us = 0;
  for (auto& [id, node] : nodes_) {
    if (now >= node.measured_at + kMeasuredUs) node.load_us = 0;
    if (node.load_us > 0 && (fastest_us == 0 || node.load_us < fastest_us)) {
      fastest_us = node.load_us;
    }
  }
  passed_ = 0;
  for (auto& [id, node] : nodes_) {
    node.busy = node.load_us > kBusyFactor * fastest_us + kBusyUs;
    passed_ += node.busy || node.silence.Lasts(now);
  }
}

// Adds the first `count` owners of a run that answer. Busy ones are added too, but not counted.
void SpreadStore::AddOwners(const Division& division, const BlockHash& run, uint32_t count,
                            TimeUs now, std::vector<NodeId>* owners) const {
  for (const uint32_t index : division.placement.Owners(run, count + passed_)) {
    const auto node = nodes_.find(division.nodes[index]);
    if (node == nodes_.end() || node->second.silence.Lasts(now)) continue;
    if (!Contains(*owners, node->first)) owners->push_back(node->first);
    if (!node->second.busy && --count == 0) return;
  }
}

std::vector<SpreadStore::NodeId> SpreadStore::NodesToAsk(const BlockHash& run, TimeUs now) const {
  std::vector<NodeId> nodes;
  // One more than there are copies, because that node may have stood in for an owner that was busy,
  // down or not yet there.
  AddOwners(now_, run, copies_ + 1, now, &nodes);
  AddOwners(before_, run, copies_, now, &nodes);
  for (const NodeId id : leaving_) {
    const auto node = nodes_.find(id);
    if (node == nodes_.end() || node->second.silence.Lasts(now) || Contains(nodes, id)) continue;
    nodes.push_back(id);
  }
  return nodes;
}

// Asking.

void SpreadStore::Find(StoreFind find) {
  const TimeUs now = clock_.Now();
  Look(now);
  Question question;
  const auto run_count = static_cast<uint32_t>((find.names.size() + kRunBlocks - 1) / kRunBlocks);
  for (uint32_t run = 0; run < run_count; ++run) {
    for (const NodeId node : NodesToAsk(find.names[run * kRunBlocks], now)) {
      auto part = std::find_if(question.parts.begin(), question.parts.end(),
                               [node](const Part& each) { return each.node == node; });
      if (part == question.parts.end()) part = question.parts.insert(part, {node, false, {}});
      part->runs.push_back(run);
    }
  }
  const uint64_t number = first_question_ + questions_.size();
  for (size_t i = 0; i < question.parts.size(); ++i) {
    StoreFind part;
    part.root = find.root;
    part.group_count = find.group_count;
    part.names.reserve(question.parts[i].runs.size() * kRunBlocks);
    for (const uint32_t run : question.parts[i].runs) {
      const auto begin = find.names.begin() + run * kRunBlocks;
      part.names.insert(part.names.end(), begin,
                        begin + std::min<ptrdiff_t>(kRunBlocks, find.names.end() - begin));
    }
    Node& node = nodes_.at(question.parts[i].node);
    if (find.ticket != 0) {
      part.ticket = number << kPartBits | i;
      ++node.owned->awaited;
      ++awaited_;
    }
    node.store->Find(std::move(part));
  }
  if (find.ticket == 0) return;
  question.found = {find.ticket, std::vector<uint8_t>(find.names.size())};
  question.asked_at = now;
  question.waiting = static_cast<uint32_t>(question.parts.size());
  questions_.push_back(std::move(question));
  if (questions_.back().waiting == 0) Answer(questions_.back());
  if (questions_.size() > kKeptQuestions) {
    if (!questions_.front().answered) Answer(questions_.front());
    questions_.pop_front();
    ++first_question_;
  }
}

SpreadStore::Question* SpreadStore::FindQuestion(uint64_t ticket) {
  const auto question =
      std::find_if(questions_.rbegin(), questions_.rend(),
                   [ticket](const Question& each) { return each.found.ticket == ticket; });
  return question == questions_.rend() ? nullptr : &*question;
}

void SpreadStore::TakeFound(Node& node, NodeId id, StoreReplies::Found found) {
  const uint64_t number = found.ticket >> kPartBits;
  if (number < first_question_) return;  // Forgotten.
  Question& question = questions_[number - first_question_];
  Part& part = question.parts[found.ticket & ((1 << kPartBits) - 1)];
  if (std::exchange(part.answered, true)) return;
  // A late answer says nothing about now. Its node was passed over when it did not come.
  if (!question.answered && found.failed) PassOver(node, clock_.Now());
  if (!question.answered && !found.failed) node.silence.Reset();
  for (size_t i = 0; i < part.runs.size(); ++i) {
    Holding holding{id, part.runs[i]};
    bool holds = false;
    for (size_t block = 0; block < kRunBlocks; ++block) {
      const size_t at = i * kRunBlocks + block;
      if (at >= found.groups.size() || found.groups[at] == 0) continue;
      holds = true;
      holding.groups[block] = found.groups[at];
      // After the answer, only the holdings are of interest.
      if (!question.answered) {
        question.found.groups[holding.run * kRunBlocks + block] |= found.groups[at];
      }
    }
    if (holds || !found.failed) question.holdings.push_back(holding);
  }
  --question.waiting;
  if (question.waiting == 0 && !question.answered) Answer(question);
}

void SpreadStore::Answer(Question& question) {
  StoreReplies::Found found = std::move(question.found);
  question.found.ticket = found.ticket;
  question.found.groups.clear();
  question.answered = true;
  while (!found.groups.empty() && found.groups.back() == 0) found.groups.pop_back();
  found.failed = question.holdings.empty();
  replies_.found.push_back(std::move(found));
}

void SpreadStore::PassOver(Node& node, TimeUs now) {
  if (!node.silence.Lasts(now)) node.silence.Begin(now);
}

// Answers questions without the nodes that are late, and passes these over for some time.
void SpreadStore::PassOverTheSilent() {
  first_unanswered_ = std::max(first_unanswered_, first_question_);
  for (; first_unanswered_ < first_question_ + questions_.size(); ++first_unanswered_) {
    Question& question = questions_[first_unanswered_ - first_question_];
    if (question.answered) continue;
    const TimeUs now = clock_.Now();
    if (now < question.asked_at + kPatienceUs) return;
    for (const Part& part : question.parts) {
      const auto node = nodes_.find(part.node);
      if (!part.answered && node != nodes_.end()) PassOver(node->second, now);
    }
    Answer(question);
  }
}

// Loading.

void SpreadStore::Load(StoreLoad load) {
  const TimeUs now = clock_.Now();
  Look(now);
  Loading loading;
  loading.ticket = load.ticket;
  loading.deadline = load.deadline;
  loading.drop_count = drop_count_;
  const std::vector<NodeId> owners = NodesToAsk(load.run, now);
  std::vector<NodeId> without_first;  // Nodes that have only later blocks of the run.
  if (const Question* question = FindQuestion(load.ticket); question != nullptr) {
    for (const Holding& holding : question->holdings) {
      if (holding.run != load.first / kRunBlocks || !nodes_.contains(holding.node)) continue;
      const auto first = holding.groups.begin() + load.first % kRunBlocks;
      const bool holds_any =
          std::any_of(first, holding.groups.end(), [](uint8_t held) { return held != 0; });
      if (holds_any) loading.nodes.push_back(holding.node);
      if (*first == 0) without_first.push_back(holding.node);
    }
  } else {
    loading.nodes = owners;
  }
  // Among equally busy nodes, the order of ownership decides.
  const auto rank = [&](NodeId id) {
    const Node& node = nodes_.at(id);
    return std::tuple(Contains(without_first, id), node.silence.Lasts(now), node.busy, node.loads,
                      std::find(owners.begin(), owners.end(), id) - owners.begin());
  };
  std::sort(loading.nodes.begin(), loading.nodes.end(),
            [&](NodeId a, NodeId b) { return rank(a) > rank(b); });
  AskNext(std::move(loading), std::move(load));
}

// Asks the next node for the rest, or returns what there is.
void SpreadStore::AskNext(Loading loading, StoreLoad rest) {
  const TimeUs now = clock_.Now();
  while (!loading.nodes.empty() && !nodes_.contains(loading.nodes.back())) loading.nodes.pop_back();
  if (loading.nodes.empty() || rest.blocks.empty() || now >= loading.deadline) {
    rest.ticket = loading.ticket;
    rest.deadline = loading.deadline;
    rest.loaded = static_cast<uint32_t>(loading.loaded.size());
    for (StoreLoad::Block& block : rest.blocks) loading.loaded.push_back(std::move(block));
    rest.blocks = std::move(loading.loaded);
    // A root that was dropped meanwhile must not be copied back.
    if (loading.drop_count == drop_count_) Repair(rest);
    replies_.loaded.push_back(std::move(rest));
    return;
  }
  loading.node = loading.nodes.back();
  loading.nodes.pop_back();
  loading.asked_at = now;
  Node& node = nodes_.at(loading.node);
  ++node.loads;
  ++node.owned->awaited;
  ++awaited_;
  rest.ticket = next_load_++;
  // Time is left for the others, should this one fail.
  const auto tries = static_cast<TimeUs>(loading.nodes.size() + 1);
  rest.deadline = loading.deadline == kNever ? kNever : now + (loading.deadline - now) / tries;
  rest.loaded = 0;
  loadings_.emplace(rest.ticket, std::move(loading));
  node.store->Load(std::move(rest));
}

void SpreadStore::TakeLoaded(Node& node, StoreLoad load) {
  auto entry = loadings_.extract(load.ticket);
  KV_CHECK(!entry.empty());
  Loading& loading = entry.mapped();
  --node.loads;
  const TimeUs now = clock_.Now();
  // Short loads say little about the speed, and loads with missing blocks return at once.
  const bool late = now >= load.deadline;
  if (load.blocks.size() >= kRunBlocks && (late || load.loaded == load.blocks.size())) {
    const auto load_us = static_cast<double>(std::max<TimeUs>(1, now - loading.asked_at));
    node.load_us =
        node.load_us == 0 ? load_us : node.load_us + kNewLoadShare * (load_us - node.load_us);
    node.measured_at = now;
  }
  const auto rest = load.blocks.begin() + static_cast<ptrdiff_t>(load.loaded);
  std::move(load.blocks.begin(), rest, std::back_inserter(loading.loaded));
  load.blocks.erase(load.blocks.begin(), rest);
  AskNext(std::move(loading), std::move(load));
}

// Gives the first owners copies of the blocks that they lacked when they were asked.
void SpreadStore::Repair(const StoreLoad& load) {
  Question* const question = load.loaded == 0 ? nullptr : FindQuestion(load.ticket);
  if (question == nullptr) return;
  const TimeUs now = clock_.Now();
  std::vector<NodeId> owners;
  AddOwners(now_, load.run, copies_, now, &owners);
  for (Holding& holding : question->holdings) {
    if (holding.run != load.first / kRunBlocks || !Contains(owners, holding.node)) continue;
    Node& node = nodes_.at(holding.node);
    if (node.busy) continue;
    uint32_t index = load.first;
    for (uint32_t i = 0; i < load.loaded; ++i) {
      const StoreLoad::Block& block = load.blocks[i];
      if (i > 0 && block.name != load.blocks[i - 1].name) ++index;
      uint8_t& held = holding.groups[index % kRunBlocks];
      if ((held >> block.group & 1) != 0) continue;
      const std::span<const std::byte> bytes = block.buffer.bytes();
      if (repair_bytes_ == 0) return;  // The next load repairs the rest.
      std::optional<BlockBuffer> copy = buffers_->Take(buffers_->count() / 4);
      if (!copy.has_value()) return;
      repair_bytes_ -= std::min(repair_bytes_, bytes.size());
      std::copy(bytes.begin(), bytes.end(), copy->bytes().begin());
      held |= static_cast<uint8_t>(1 << block.group);
      ++node.offers;
      node.owned->repaired_blocks.fetch_add(1, std::memory_order_relaxed);
      node.store->Offer(
          {load.root, load.run, block.name, index, block.group, now, *std::move(copy), true});
    }
  }
}

// Saving.

uint64_t SpreadStore::OffersUnderWay(const Node& node) {
  const StoreNumbers numbers = node.store->numbers();
  const uint64_t ended = numbers.stored_blocks + numbers.dropped_blocks;
  return node.offers - std::min(node.offers, ended);
}

void SpreadStore::Offer(StoreOffer offer) {
  const TimeUs now = clock_.Now();
  Look(now);
  std::vector<NodeId> owners;
  AddOwners(now_, offer.run, copies_, now, &owners);
  if (owners.empty()) return;
  if (owners.size() > copies_) owners.resize(copies_);
  if (options_.any_owner_first && owners.size() > 1) {
    std::stable_sort(owners.begin(), owners.end(), [&](NodeId a, NodeId b) {
      return OffersUnderWay(nodes_.at(a)) < OffersUnderWay(nodes_.at(b));
    });
  }
  std::vector<StoreOffer> copies;
  for (size_t i = 1; i < owners.size(); ++i) {
    std::optional<BlockBuffer> copy = buffers_->Take(buffers_->count() / 4);
    if (!copy.has_value()) break;  // Read repair makes up for it.
    std::copy(offer.buffer.bytes().begin(), offer.buffer.bytes().end(), copy->bytes().begin());
    copies.push_back({offer.root, offer.run, offer.name, offer.index, offer.group, offer.used_at,
                      *std::move(copy)});
  }
  copies.insert(copies.begin(), std::move(offer));
  for (size_t i = 0; i < copies.size(); ++i) {
    Node& node = nodes_.at(owners[i]);
    ++node.offers;
    node.store->Offer(std::move(copies[i]));
  }
}

void SpreadStore::Poll(StoreReplies* replies) {
  if (has_next_map_) TakeMap();
  repair_bytes_ = kRepairedBytesAPoll;
  // Without requests in flight there is nothing to ask the stores for.
  for (auto each = nodes_.begin(); awaited_ > 0 && each != nodes_.end();) {
    const NodeId id = each->first;
    Node& node = each->second;
    ++each;  // Before the node may be released.
    if (node.owned->awaited == 0) continue;
    from_node_.Clear();
    node.store->Poll(&from_node_);
    const auto count = static_cast<uint32_t>(from_node_.found.size() + from_node_.loaded.size());
    node.owned->awaited -= count;
    awaited_ -= count;
    for (StoreReplies::Found& found : from_node_.found) TakeFound(node, id, std::move(found));
    for (StoreLoad& load : from_node_.loaded) TakeLoaded(node, std::move(load));
    ReleaseIfRemoved(id);
  }
  PassOverTheSilent();
  for (StoreReplies::Found& found : replies_.found) replies->found.push_back(std::move(found));
  for (StoreLoad& load : replies_.loaded) replies->loaded.push_back(std::move(load));
  replies_.Clear();
}

// All stores.

void SpreadStore::DropRoot(const BlockHash& root) {
  MutexLock lock(mutex_);
  std::erase_if(dropped_, [&](const DroppedRoot& dropped) { return dropped.root == root; });
  if (dropped_.size() == kKeptDrops) dropped_.pop_front();
  dropped_.push_back({++drop_count_, root});
  for (const auto& [address, owned] : stores_) owned.store->DropRoot(root);
}

std::vector<UnconfirmedDrop> SpreadStore::UnconfirmedDrops(const BlockHash& root) const {
  MutexLock lock(mutex_);
  if (stores_.empty()) return {{"", "no storage node is known yet"}};
  std::vector<UnconfirmedDrop> all;
  for (const auto& [address, owned] : stores_) {
    for (UnconfirmedDrop& drop : owned.store->UnconfirmedDrops(root))
      all.push_back(std::move(drop));
  }
  return all;
}

std::vector<StoreMember> SpreadStore::members() const {
  std::vector<StoreMember> members;
  MutexLock lock(mutex_);
  for (const auto& [address, owned] : stores_) {
    if (!owned.in_use) continue;
    StoreMember member = {address, owned.store->numbers(), owned.store->problem()};
    member.numbers.repaired_blocks = owned.repaired_blocks;
    if (!owned.has_left || member.problem.empty()) members.push_back(std::move(member));
  }
  return members;
}

StoreNumbers SpreadStore::numbers() const {
  StoreNumbers sum;
  MutexLock lock(mutex_);
  for (const auto& [address, owned] : stores_) {
    if (!owned.in_use) continue;
    const StoreNumbers numbers = owned.store->numbers();
    for (const auto field :
         {&StoreNumbers::blocks, &StoreNumbers::bytes, &StoreNumbers::limit_bytes,
          &StoreNumbers::loaded_blocks, &StoreNumbers::loaded_bytes, &StoreNumbers::missing_blocks,
          &StoreNumbers::damaged_blocks, &StoreNumbers::stored_blocks, &StoreNumbers::written_bytes,
          &StoreNumbers::dropped_blocks, &StoreNumbers::evicted_blocks,
          &StoreNumbers::pending_drops}) {
      sum.*field += numbers.*field;
    }
    sum.repaired_blocks += owned.repaired_blocks;
  }
  return sum;
}

std::string SpreadStore::problem() const {
  std::string all;
  for (const StoreMember& member : members()) {
    if (!member.problem.empty()) all += (all.empty() ? "" : "; ") + member.problem;
  }
  return all;
}

}  // namespace kvasir
