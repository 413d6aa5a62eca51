#include "store/spread_store.h"

#include <algorithm>
#include <utility>

#include "base/strings.h"
#include "base/unix_time.h"
#include "store/threaded_store.h"

namespace kvasir {
namespace {

// A store that may have more is awaited at least this long, unless computing everything is faster.
constexpr TimeUs kMinPatienceUs = 50'000;
constexpr TimeUs kSilentUs = 1'000'000;
constexpr TimeUs kReportUs = 1'000'000;
// Where a needed run is looked up. Asking so many costs one lookup for each token at stake.
constexpr uint32_t kSearchedOwners = 16;
constexpr size_t kKeptDrops = 16384;
constexpr size_t kKeptQuestions = 256;
constexpr int kPartBits = 16;  // A node's ticket is the number of the question, then of the part.

bool Names(const std::vector<StoreMap::Node>& nodes, const std::string& address) {
  return std::any_of(nodes.begin(), nodes.end(),
                     [&](const StoreMap::Node& node) { return node.address == address; });
}

bool Names(const StoreMap& map, const std::string& address) {
  return Names(map.nodes, address) || Names(map.previous, address) || Names(map.leaving, address);
}

// A node passes a clear on to the others, which must keep what was stored since.
void RepeatDrop(BlockStore& store, const BlockHash& root, TimeUs at) {
  if (auto* const remote = dynamic_cast<ThreadedStore*>(&store))
    return remote->DropRootAsOf(root, at);
  store.DropRoot(root);
}

template <typename T>
bool Contains(const std::vector<T>& all, const T& one) {
  return std::find(all.begin(), all.end(), one) != all.end();
}

}  // namespace

SpreadStore::SpreadStore(const Options& options, StoreMap map, std::vector<Member> members,
                         const Clock& clock)
    : options_(options), clock_(clock), now_{Placement(map.partitioner, {}), {}}, before_(now_) {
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
      for (const auto& [number, dropped] : dropped_) {
        if (number > confirmed) RepeatDrop(*owned.store, dropped.root, dropped.at);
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
      const auto is_confirmed = [&](const auto& dropped) {
        return store.UnconfirmedDrops(dropped.second.root).empty();
      };
      const auto open = std::find_if_not(dropped_.begin(), dropped_.end(), is_confirmed);
      confirmed_drops_[each->first] = open == dropped_.end() ? drop_count_.load() : open->first - 1;
      unused.push_back({each->first, std::move(each->second.store)});
      each = stores_.erase(each);
    }
  }
  next_map_ = std::move(map);
  has_next_map_ = true;
  return unused;
}

void SpreadStore::set_map_problem(std::function<std::string()> problem) {
  MutexLock lock(mutex_);
  map_problem_ = std::move(problem);
}

void SpreadStore::TakeMap() {
  // If another thread holds the lock, the map waits for the next Poll.
  if (!mutex_.TryLock()) return;
  StoreMap map = *std::exchange(next_map_, std::nullopt);
  has_next_map_ = false;
  for (auto& [address, owned] : stores_) {
    if (owned.in_use || !Names(map, address)) continue;
    owned.in_use = true;
    loads_.AddNode(next_node_, address, *owned.store, owned.loads);
    Node& node = nodes_[next_node_++];
    node.store = owned.store.get();
    node.owned = &owned;
    node.address = address;
    node.dropped_blocks = owned.store->numbers().dropped_blocks;
    awaited_ += owned.awaited;
  }
  mutex_.Unlock();
  copies_ = std::max(1u, map.copies);
  is_sharded_ = map.nodes.size() + map.leaving.size() > 1;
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
  if (!node->second.removed || loads_.HasLoadInFlight(id)) return;
  loads_.RemoveNode(id);
  awaited_ -= node->second.owned->awaited;
  node->second.owned->in_use = false;  // From now on, Adopt may destroy it.
  nodes_.erase(node);
}

// Choosing owners.

BlockHash SpreadStore::PlacedName(const BlockHash& run) const {
  return options_.cluster_codec.has_value() ? options_.cluster_codec->StoredRoot(run) : run;
}

// Decides which nodes are busy.
void SpreadStore::Look(TimeUs now) {
  loads_.FindBusy(now);
  passed_ = 0;
  for (auto& [id, node] : nodes_) {
    node.busy = loads_.IsBusyOrSlow(id);
    passed_ += node.busy || !node.works();
  }
}

// The first `count` owners of a run that work. Busy ones are among them, but do not count.
std::vector<SpreadStore::Owner> SpreadStore::OwnersOf(const Division& division,
                                                      const BlockHash& run, uint32_t count) const {
  std::vector<Owner> owners;
  const std::vector<uint32_t> indices = division.placement.Owners(PlacedName(run), count + passed_);
  for (size_t rank = 0; rank < indices.size() && count > 0; ++rank) {
    const auto node = nodes_.find(division.nodes[indices[rank]]);
    if (node == nodes_.end() || !node->second.works()) continue;
    owners.push_back({node->first, rank < 32 ? 1u << rank : 0});
    if (!node->second.busy) --count;
  }
  return owners;
}

// In the order of ownership, and with those that do not work: they may have come back.
std::vector<SpreadStore::NodeId> SpreadStore::NodesToAsk(const BlockHash& run, bool needed) const {
  std::vector<NodeId> nodes;
  const auto add = [&](NodeId id) {
    if (nodes_.contains(id) && !Contains(nodes, id)) nodes.push_back(id);
  };
  const BlockHash name = PlacedName(run);
  const uint32_t searched = options_.cluster_codec.has_value() ? UINT32_MAX : kSearchedOwners;
  // One more than there are copies, because that node stands in if an owner turns out to fail.
  const uint32_t count = std::max(copies_ + 1 + passed_, needed ? searched : 0);
  for (const uint32_t index : now_.placement.Owners(name, count)) add(now_.nodes[index]);
  if (!needed) return nodes;
  for (const uint32_t index : before_.placement.Owners(name, copies_ + passed_)) {
    add(before_.nodes[index]);
  }
  for (const NodeId id : leaving_) add(id);
  return nodes;
}

// Asking.

void SpreadStore::Find(StoreFind find) {
  const TimeUs now = clock_.Now();
  Look(now);
  Question question;
  question.asked_at = now;
  for (size_t begin = 0; begin < find.names.size(); begin += kRunBlocks) {
    question.runs.push_back(find.names[begin]);
    // Such blocks may lie under another root, and a node that was asked for them would take them for lost.
    if (begin + kRunBlocks <= find.first) continue;
    const bool needed = find.needed > 0 && begin + kRunBlocks + find.needed > find.names.size();
    for (const NodeId id : NodesToAsk(find.names[begin], needed)) {
      const Node& node = nodes_.at(id);
      // Questions must not pile up before a store that hangs.
      if (node.silent && (find.ticket == 0 || now < node.asked_at + kSilentUs)) continue;
      auto part = std::find_if(question.parts.begin(), question.parts.end(),
                               [id](const Part& each) { return each.node == id; });
      if (part == question.parts.end()) {
        part = question.parts.insert(part, {id, /*answered=*/false, /*awaited=*/!node.silent, {}});
      }
      part->runs.push_back(static_cast<uint32_t>(begin / kRunBlocks));
    }
  }
  const uint64_t number = next_question_++;
  AskParts(find, number, question);
  if (find.ticket == 0) return;
  question.found = {find.ticket, std::vector<uint8_t>(find.names.size())};
  question.patience_us = find.patience_us;
  question.first = find.first;
  question.needed = find.needed;
  question.group_count = find.group_count;
  question.answer_at = now + PatienceOf(question);
  questions_.emplace(number, std::move(question));
  open_questions_.insert(number);
}

void SpreadStore::AskParts(const StoreFind& find, uint64_t number, Question& question) {
  for (size_t i = 0; i < question.parts.size(); ++i) {
    const std::vector<uint32_t>& runs = question.parts[i].runs;
    StoreFind part;
    part.root = find.root;
    part.member = find.member;
    part.group_count = find.group_count;
    part.first = find.first - std::min(find.first, runs[0] * kRunBlocks);
    part.names.reserve(runs.size() * kRunBlocks);
    for (const uint32_t run : runs) {
      const auto begin = find.names.begin() + ptrdiff_t{run} * kRunBlocks;
      part.names.insert(part.names.end(), begin,
                        begin + std::min<ptrdiff_t>(kRunBlocks, find.names.end() - begin));
    }
    Node& node = nodes_.at(question.parts[i].node);
    if (find.ticket != 0) {
      part.ticket = number << kPartBits | i;
      node.asked_at = question.asked_at;
      ++node.owned->awaited;
      ++awaited_;
    }
    node.store->Find(std::move(part));
  }
}

const SpreadStore::Question* SpreadStore::FindQuestion(uint64_t ticket) const {
  const auto question = std::find_if(questions_.rbegin(), questions_.rend(), [&](const auto& each) {
    return each.second.found.ticket == ticket;
  });
  return question == questions_.rend() ? nullptr : &question->second;
}

void SpreadStore::TakeFound(Node& node, NodeId id, const StoreReplies::Found& found) {
  node.silent = false;
  node.heard_at = clock_.Now();
  node.failing = found.failed;
  loads_.NoteAnswer(id, found.failed);
  const auto entry = questions_.find(found.ticket >> kPartBits);
  if (entry == questions_.end()) return;  // Forgotten.
  Question& question = entry->second;
  Part& part = question.parts[found.ticket & ((1 << kPartBits) - 1)];
  if (std::exchange(part.answered, true)) return;
  std::vector<uint8_t>& groups = question.found.groups;
  for (size_t i = 0; i < part.runs.size(); ++i) {
    Holding holding{id, part.runs[i]};
    for (size_t block = 0; block < kRunBlocks; ++block) {
      const size_t from = i * kRunBlocks + block, to = size_t{holding.run} * kRunBlocks + block;
      if (from >= found.groups.size() || to >= groups.size()) break;
      holding.groups[block] = found.groups[from];
      groups[to] |= found.groups[from];
    }
    question.holdings.push_back(holding);
    loads_.NoteHeld(question.found.ticket, holding.run, id, holding.groups);
  }
  // Nodes that have left are not expected to work.
  question.found.failed |= found.failed && Contains(now_.nodes, id);
  question.found.ended_at = std::max(question.found.ended_at, found.ended_at);
  question.answer_at = question.asked_at + PatienceOf(question);
}

// How long the parts that have not answered are worth waiting for.
TimeUs SpreadStore::PatienceOf(const Question& question) {
  std::vector<bool> awaited(question.runs.size());
  bool any_awaited = false;
  for (const Part& part : question.parts) {
    if (part.answered || !part.awaited) continue;
    any_awaited = true;
    for (const uint32_t run : part.runs) awaited[run] = true;
  }
  if (!any_awaited) return 0;
  if (question.needed == 0) return question.patience_us;
  const std::vector<uint8_t>& groups = question.found.groups;
  const uint32_t all_groups = (1u << question.group_count) - 1;
  TimeUs lacking = 0;
  for (size_t i = groups.size() - std::min<size_t>(groups.size(), question.needed);
       i < groups.size(); ++i) {
    lacking += awaited[i / kRunBlocks] && groups[i] != all_groups ? 1 : 0;
  }
  if (lacking == 0) return 0;
  return std::min(question.patience_us,
                  std::max(kMinPatienceUs, question.patience_us * lacking / question.needed));
}

// Lists the blocks of a run that are held, but not by all their owners.
void SpreadStore::AddTooFewCopies(const Question& question, uint32_t run,
                                  StoreReplies::Found* found) const {
  std::vector<std::pair<uint32_t, const Holding*>> owners;  // Those that have answered.
  for (const Owner& owner : OwnersOf(now_, question.runs[run], copies_)) {
    const auto holding = std::find_if(
        question.holdings.begin(), question.holdings.end(),
        [&](const Holding& each) { return each.node == owner.node && each.run == run; });
    owners.emplace_back(owner.bit, holding == question.holdings.end() ? nullptr : &*holding);
  }
  const uint32_t end =
      std::min(static_cast<uint32_t>(found->groups.size()), (run + 1) * kRunBlocks);
  for (uint32_t block = std::max(question.first, run * kRunBlocks); block < end; ++block) {
    for (uint32_t group = 0; group < question.group_count; ++group) {
      if ((found->groups[block] >> group & 1) == 0) continue;
      uint32_t holders = 0;
      bool lacking = false;
      for (const auto& [bit, holding] : owners) {
        const bool has =
            holding == nullptr || (holding->groups[block % kRunBlocks] >> group & 1) != 0;
        holders |= has ? bit : 0;
        lacking |= !has;
      }
      if (lacking) found->too_few_copies.push_back({block, group, holders});
    }
  }
}

void SpreadStore::Answer(Question& question) {
  question.answered = true;
  StoreReplies::Found found = question.found;
  found.late = question.answer_at > question.asked_at ||
               std::any_of(question.parts.begin(), question.parts.end(),
                           [](const Part& part) { return !part.answered && !part.awaited; });
  if (question.needed == 0) {
    for (uint32_t run = 0; run < question.runs.size(); ++run)
      AddTooFewCopies(question, run, &found);
    // Other owners stand in for those that fail, so the caller may rely on this answer.
    found.failed = std::none_of(nodes_.begin(), nodes_.end(),
                                [](const auto& each) { return each.second.works(); });
  } else if (question.holdings.empty()) {
    found.failed = !found.late;
    found.ended_at = 0;
  }
  while (!found.groups.empty() && found.groups.back() == 0) found.groups.pop_back();
  replies_.found.push_back(std::move(found));
}

void SpreadStore::PassOverBackedUp(Question& question) const {
  // Whether the node owns a run that is needed and was not found. A prompt's short end is mostly new.
  const auto owns_missing_run = [&](const Part& part) {
    const std::vector<uint8_t>& groups = question.found.groups;
    return std::ranges::any_of(part.runs, [&](uint32_t run) {
      const size_t end = std::min(groups.size(), (size_t{run} + 1) * kRunBlocks);
      const bool is_short_end = run > 0 && end % kRunBlocks != 0;
      if (is_short_end || end + question.needed <= groups.size() || groups[end - 1] != 0)
        return false;
      const auto owners = OwnersOf(now_, question.runs[run], 1);
      return !owners.empty() && owners.front().node == part.node;
    });
  };
  for (Part& part : question.parts) {
    const bool waits = part.awaited && !part.answered && nodes_.contains(part.node);
    if (!waits || !loads_.IsBackedUp(part.node)) continue;
    if (copies_ == 1 && owns_missing_run(part)) continue;  // No replica can answer instead.
    part.awaited = false;
    question.answer_at = question.asked_at + PatienceOf(question);
  }
}

// Answers the questions whose time has come, and passes over the nodes that are silent.
void SpreadStore::AnswerQuestions() {
  if (open_questions_.empty()) return;
  const TimeUs now = clock_.Now();
  for (auto number = open_questions_.begin(); number != open_questions_.end();) {
    Question& question = questions_.at(*number);
    PassOverBackedUp(question);
    const bool is_due = question.answered || now >= question.answer_at;
    const bool is_old = is_due && now >= question.asked_at + kSilentUs;
    bool complete = true;
    for (const Part& part : question.parts) {
      complete &= part.answered;
      const auto node = part.answered || !is_old ? nodes_.end() : nodes_.find(part.node);
      if (node == nodes_.end() || node->second.heard_at > question.asked_at) continue;
      node->second.silent = true;
      loads_.NoteSilence(part.node);
    }
    if (is_due && !question.answered) {
      Look(now);
      Answer(question);
    }
    if (!complete && !is_old) {
      ++number;
      continue;
    }
    if (question.needed == 0) {
      questions_.erase(*number);
    } else {
      kept_questions_.push_back(*number);
    }
    number = open_questions_.erase(number);
  }
  for (; kept_questions_.size() > kKeptQuestions; kept_questions_.pop_front()) {
    questions_.erase(kept_questions_.front());
  }
}

// Loading.

void SpreadStore::Load(StoreLoad load) {
  const TimeUs now = clock_.Now();
  Look(now);
  std::vector<SpreadLoads::Source> sources = SourcesOf(load);
  loads_.Start(std::move(load), std::move(sources), now);
}

bool SpreadStore::WouldQueue(const StoreLoad& load) const {
  std::vector<SpreadLoads::Source> sources = SourcesOf(load);
  if (FindQuestion(load.ticket) == nullptr && sources.size() > copies_) sources.resize(copies_);
  return std::ranges::none_of(sources, [this](const SpreadLoads::Source& source) {
    return source.held.has_value() && loads_.IsFree(source.node);
  });
}

// In the order of ownership.
std::vector<SpreadLoads::Source> SpreadStore::SourcesOf(const StoreLoad& load) const {
  const std::vector<NodeId> owners = NodesToAsk(load.run, /*needed=*/true);
  std::vector<SpreadLoads::Source> sources;
  const Question* const question = FindQuestion(load.ticket);
  if (question == nullptr) {  // Any owner may have the blocks.
    SpreadLoads::Held all;
    all.fill(UINT8_MAX);
    for (const NodeId id : owners) sources.push_back({id, all});
    return sources;
  }
  const uint32_t run = load.first / kRunBlocks;
  for (const Holding& holding : question->holdings) {
    if (holding.run != run || holding.groups == SpreadLoads::Held()) continue;
    sources.push_back({holding.node, holding.groups});
  }
  // A question is answered as soon as each block has one holder, so others may follow.
  for (const Part& part : question->parts) {
    if (!part.answered && Contains(part.runs, run)) sources.push_back({part.node, std::nullopt});
  }
  std::erase_if(sources, [this](const auto& source) { return !nodes_.contains(source.node); });
  std::ranges::sort(sources, {}, [&](const SpreadLoads::Source& source) {
    return std::pair(std::ranges::find(owners, source.node) - owners.begin(), source.node);
  });
  return sources;
}

// Saving.

uint64_t SpreadStore::OffersUnderWay(const Node& node) {
  const StoreNumbers numbers = node.store->numbers();
  const uint64_t ended = numbers.stored_blocks + numbers.dropped_blocks;
  return node.offers - std::min(node.offers, ended);
}

void SpreadStore::Offer(StoreOffer offer) {
  Look(clock_.Now());
  std::vector<Owner> owners = OwnersOf(now_, offer.run, copies_);
  if (owners.size() < copies_) missed_copies_ += copies_ - owners.size();
  // Only blocks that are used again go to the stores that relieve busy ones.
  if (!offer.repair && owners.size() > copies_) owners.resize(copies_);
  if (options_.any_owner_first && owners.size() > 1) {
    std::stable_sort(owners.begin(), owners.end(), [&](const Owner& a, const Owner& b) {
      return OffersUnderWay(nodes_.at(a.node)) < OffersUnderWay(nodes_.at(b.node));
    });
  }
  for (const Owner& owner : owners) {
    if ((offer.holders & owner.bit) != 0) continue;
    Node& node = nodes_.at(owner.node);
    ++node.offers;
    if (offer.repair) node.owned->repaired_blocks.fetch_add(1, std::memory_order_relaxed);
    node.store->Offer(offer.Share());
  }
}

// Any node may have stood in for an owner.
void SpreadStore::Erase(StoreErase erase) {
  for (auto& [id, node] : nodes_) node.store->Erase(erase);
}

// Counts what the nodes have dropped, and tells one that works of all copies that were not made.
void SpreadStore::ReportMissedCopies() {
  const TimeUs now = clock_.Now();
  if (now < report_at_) return;
  report_at_ = now + kReportUs;
  BlockStore* working = nullptr;
  for (auto& [id, node] : nodes_) {
    if (node.offers > 0) {
      const uint64_t dropped = node.store->numbers().dropped_blocks;
      missed_copies_ += dropped - std::exchange(node.dropped_blocks, dropped);
    }
    if (working == nullptr && missed_copies_ > reported_copies_ && node.works() &&
        Contains(now_.nodes, id) && node.store->problem().empty()) {
      working = node.store;
    }
  }
  if (working == nullptr) return;
  const uint64_t missed = missed_copies_;
  working->NoteMissedCopies(missed - std::exchange(reported_copies_, missed));
}

void SpreadStore::Poll(StoreReplies* replies) {
  if (has_next_map_) TakeMap();
  ReportMissedCopies();
  // Without requests in flight there is nothing to ask the stores for.
  if (awaited_ > 0 || !loads_.idle()) PollNodes();
  AnswerQuestions();
  replies_.MoveTo(replies);
}

void SpreadStore::PollNodes() {
  // Read first, so that a pause of this thread does not count against a node that has replied.
  const TimeUs now = clock_.Now();
  for (auto each = nodes_.begin(); each != nodes_.end();) {
    const NodeId id = each->first;
    Node& node = each->second;
    ++each;  // Before the node may be released.
    if (node.owned->awaited == 0 && !loads_.HasLoadInFlight(id)) continue;
    from_node_.Clear();
    node.store->Poll(&from_node_);
    const auto count = static_cast<uint32_t>(from_node_.found.size());
    node.owned->awaited -= count;
    awaited_ -= count;
    for (const StoreReplies::Found& found : from_node_.found) TakeFound(node, id, found);
    for (StoreLoad& load : from_node_.loaded) loads_.Take(id, std::move(load), now);
    ReleaseIfRemoved(id);
  }
  loads_.Advance(now, &replies_.loaded);
}

// All stores.

void SpreadStore::DropRoot(const BlockHash& root) {
  MutexLock lock(mutex_);
  const uint64_t number = ++drop_count_;
  dropped_.erase(std::exchange(drop_numbers_[root], number));
  dropped_[number] = {root, UnixTimeUs()};
  if (dropped_.size() > kKeptDrops)
    drop_numbers_.erase(dropped_.extract(dropped_.begin()).mapped().root);
  for (const auto& [address, owned] : stores_) owned.store->DropRoot(root);
}

bool SpreadStore::Recover() {
  bool has_failed = numbers().missed_copies > 0;
  MutexLock lock(mutex_);
  for (const auto& [address, owned] : stores_) has_failed |= owned.store->Recover();
  return has_failed;
}

std::vector<UnconfirmedDrop> SpreadStore::UnconfirmedDrops(const BlockHash& root) const {
  MutexLock lock(mutex_);
  if (stores_.empty())
    return {{.address = "", .reason = "no storage node is known yet", .is_recorded = false}};
  std::vector<UnconfirmedDrop> all;
  if (const std::string problem = map_problem_ ? map_problem_() : ""; !problem.empty()) {
    all.push_back({.address = "",
                   .reason = "further storage nodes may have joined: " + problem,
                   .is_recorded = false});
  }
  for (const auto& [address, owned] : stores_) {
    for (UnconfirmedDrop& drop : owned.store->UnconfirmedDrops(root))
      all.push_back(std::move(drop));
  }
  return all;
}

std::vector<std::shared_ptr<const OwnerlessSearch>> SpreadStore::SearchOwnerless() {
  MutexLock lock(mutex_);
  std::vector<std::shared_ptr<const OwnerlessSearch>> all;
  for (const auto& [address, owned] : stores_) {
    if (owned.has_left) continue;
    for (auto& search : owned.store->SearchOwnerless()) all.push_back(std::move(search));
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
    member.is_slow = owned.loads.is_slow;
    member.load_us = owned.loads.load_us;
    member.hedged_blocks = owned.loads.hedged_blocks;
    if (!owned.has_left || member.problem.empty()) members.push_back(std::move(member));
  }
  return members;
}

std::string SpreadStore::address() const {
  return JoinTexts(members(), ",", &StoreMember::address);
}

StoreNumbers SpreadStore::numbers() const {
  StoreNumbers sum;
  sum.missed_copies = missed_copies_;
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
  {
    MutexLock lock(mutex_);
    if (stores_.empty()) return "no storage node is known yet";
  }
  std::string all;
  for (const StoreMember& member : members()) {
    if (!member.problem.empty()) all += (all.empty() ? "" : "; ") + member.problem;
  }
  return all;
}

}  // namespace kvasir
