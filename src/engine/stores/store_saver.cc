#include "engine/stores/store_saver.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "engine/stores/state_load.h"
#include "kv/tails.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

constexpr size_t kMaxLacking = 32'768;       // The most blocks that wait for room in one store.
constexpr size_t kMaxRecentRequests = 1024;  // SaveAgain reaches back so far.
// A lookup without an answer after this time counts as failed. No request waits for it, but the
// copies of its blocks occupy buffers.
constexpr TimeUs kMaxAnswerUs = 2'500'000;

// A block is copied one plan after it is listed. A step and a load may each fill a step's blocks in a plan,
// and a plan should not have to wait for the copy.
constexpr uint32_t kLeadSteps = 8;

bool IsPrewarming(const GenerateRequest& want) {
  return want.output == Output::kCache && !want.background;
}

// The blocks from the start that the client will probably use again. For a chat these are all. For
// a row of a job, they end at the last place that the client has marked.
uint32_t CountMarkedBlocks(const Choice& choice, uint32_t block_tokens) {
  const GenerateRequest& want = choice.request->want;
  if (!want.prompt.places.one_off || IsPrewarming(want)) return UINT32_MAX;
  uint32_t count = 0;
  for (const uint32_t mark : want.prompt.places.marks) {
    // The start of an adapter is a mark too, but not one that the client has set.
    const bool is_clients = !want.prompt.adapter.has_value() || mark != want.prompt.adapter->start;
    if (is_clients) count = std::max(count, mark / block_tokens);
  }
  return count;
}

}  // namespace

StoreSaver::StoreSaver(const StoreSetup& setup, KvCache& kv, const StepCost& cost,
                       StoreCommands& commands)
    : kv_(kv),
      commands_(commands),
      stores_(setup.kinds.size()),
      tail_stores_(setup.tail_stores),
      lending_stores_(setup.lending_stores),
      lead_blocks_(kLeadSteps * std::max(setup.step_blocks, 1U)),
      due_states_(kv, cost) {
  for (size_t i = 0; i < stores_.size(); ++i) {
    stores_[i].kind = setup.kinds[i];
    if (setup.kinds[i] == BlockStore::Kind::kHost) host_stores_ |= 1U << i;
  }
}

bool StoreSaver::saving() const {
  return std::any_of(stores_.begin(), stores_.end(), [](const Store& store) {
    return !store.questions.empty() || !store.promised.empty() || !store.lacking.empty();
  });
}

std::vector<CopyKey> StoreSaver::KeysUnderWay() const {
  std::vector<CopyKey> keys;
  for (const Store& store : stores_) {
    keys.insert(keys.end(), store.under_way.begin(), store.under_way.end());
  }
  return keys;
}

bool StoreSaver::IsUnderWay(const CopyKey& key) const {
  return std::any_of(stores_.begin(), stores_.end(),
                     [&](const Store& store) { return store.under_way.contains(key); });
}

size_t StoreSaver::under_way_count() const {
  size_t count = 0;
  for (const Store& store : stores_) count += store.under_way.size();
  return count;
}

SaveFailures StoreSaver::FailuresOf(const BlockHash& root, const ClearGeneration& generation,
                                    TimeUs since, std::span<const CopyKey> awaited) const {
  const Failures* const noted = failures_.Find(root);
  SaveFailures failures{};
  for (const Store& store : stores_) {
    if (store.kind == BlockStore::Kind::kHost) continue;
    const auto kind = static_cast<size_t>(store.kind);
    const auto is_under_way = [&store](const CopyKey& key) {
      return store.under_way.contains(key);
    };
    if (std::ranges::any_of(awaited, is_under_way)) failures[kind] = SaveFailure::kLate;
    if (noted != nullptr && noted->at[kind] > since) {
      failures[kind] = std::max(failures[kind], noted->why[kind]);
    }
    if (generation.has_ended()) failures[kind] = SaveFailure::kCleared;
  }
  return failures;
}

void StoreSaver::NoteFailure(size_t store, const BlockHash& root, SaveFailure why) {
  if (stores_[store].kind == BlockStore::Kind::kHost) return;
  const Failures* const noted = failures_.Find(root);
  Failures failures = noted != nullptr ? *noted : Failures();
  const auto kind = static_cast<size_t>(stores_[store].kind);
  failures.why[kind] = why;
  failures.at[kind] = now_;
  failures_.Put(root, failures);
}

// The limits on what a row of a job saves, so that jobs leave the stores to chats.

// The bytes that the store is about to write. Blocks that a request found in the cache are left out
// while the store is being asked for them, because it probably has them.
uint64_t StoreSaver::QueuedBytes(const Store& store) const {
  const KvLayout& layout = kv_.layout();
  uint64_t bytes = 0;
  for (const CopyKey& key : store.under_way)
    bytes += layout.block_bytes(key.group) + BlockCodec::kHeaderBytes;
  for (const Question& question : store.questions) {
    for (const Listed& block : question.blocks) {
      if (block.offer.repair)
        bytes -= std::min<uint64_t>(
            bytes, layout.block_bytes(block.offer.group) + BlockCodec::kHeaderBytes);
    }
  }
  return bytes;
}

// So many blocks from the start go to the store, whatever its budget.
uint32_t StoreSaver::CountExemptBlocks(const Choice& choice, size_t store) const {
  if (stores_[store].kind == BlockStore::Kind::kHost)
    return UINT32_MAX;  // It extends the KV memory.
  return stores_[store].spare_bytes.has_value() ? choice.marked_blocks : choice.shared_blocks;
}

// Returns a bit for each store that gets `bytes` more of the choice's KV, which reach to the block
// `end`. A store without enough budget for jobs is noted in choice.skipped_stores. It stays
// skipped, because KV after a gap is of little use.
uint32_t StoreSaver::StoresFor(Choice& choice, uint32_t end, uint64_t bytes) {
  uint32_t stores = kAllStores;
  for (size_t i = 0; i < stores_.size(); ++i) {
    if (end <= CountExemptBlocks(choice, i)) continue;
    const uint64_t spare_bytes = stores_[i].spare_bytes.value_or(0);
    const bool is_over_budget =
        bytes > spare_bytes || bytes + QueuedBytes(stores_[i]) > spare_bytes;
    if (is_over_budget) choice.skipped_stores |= 1U << i;
    stores &= ~(choice.skipped_stores & 1U << i);
  }
  return stores;
}

// Lifts the limits for a row of a job, and lists the blocks that they have held back. From now on
// the choice saves like a chat.
void StoreSaver::ListSkipped(Choice& choice) {
  const uint32_t marked = choice.marked_blocks;
  choice.marked_blocks = choice.shared_blocks = UINT32_MAX;
  if (choice.skipped_stores == 0) return;
  choice.skipped_stores = 0;
  choice.listed_blocks = std::min(choice.listed_blocks, marked);
  List(choice, /*computed=*/true);
}

// Listing.

// A request that only caches its prompt promises that the stores get it, so it goes before the blocks of chats.
// And another server may have cleared the prompt since a store last listed its contents, so the lookups of a
// client's prewarming must not rely on an older listing.
void StoreSaver::Favour(const ActiveRequest& request) {
  const GenerateRequest& want = request.want;
  if (want.output != Output::kCache && !want.ends_when_saved) return;
  for (Store& store : stores_) {
    for (Question& question : store.questions) {
      question.is_promised |= !question.blocks.empty() &&
                              question.blocks.front().offer.root == want.root &&
                              question.deadline == kNever;
    }
  }
  if (!IsPrewarming(want)) return;
  for (auto& [store, find, own] : commands_.finds) {
    if (find.root == want.root) find.fresh_since = std::max(find.fresh_since, request.submitted_at);
  }
}

// REQUIRES: names_ are those of the choice's full blocks, and it has one.
StoreSaver::Recent StoreSaver::UseOf(const Choice& choice) const {
  const GenerateRequest& want = choice.request->want;
  const OwnBlocks own = OwnBlocks::Of(want.marks, kv_.layout().block_tokens);
  // A member's note would let its clear erase the named prompt.
  const std::optional<BlockHash> member = own.root.has_value() ? std::nullopt : want.member_root;
  return {want.root, names_.back(), choice.started_at, kv_.window_ends(choice.kv),
          own,       member,        choice.feeds_host};
}

void StoreSaver::Start(Choice& choice, TimeUs now) {
  choice.listed_blocks = choice.skipped_stores = 0;
  choice.feeds_host = false;
  choice.marked_blocks = CountMarkedBlocks(choice, kv_.layout().block_tokens);
  choice.shared_blocks = std::max(choice.marked_blocks, choice.first_computed);
  choice.started_at = now;
  if (stores_.empty()) return;
  if (choice.request->want.no_store) private_roots_.insert(choice.request->want.root);
  if (IsPrewarming(choice.request->want)) RepeatQuestions(choice.request->want.root, now);
  List(choice, /*computed=*/false);
  due_states_.Start(choice);
  ListDueStates(&choice);
  Favour(*choice.request);
}

void StoreSaver::Fork(const Choice& stem, Choice& sibling) {
  sibling.started_at = stem.started_at;
  sibling.listed_blocks = stem.listed_blocks;
  sibling.marked_blocks = stem.marked_blocks;
  sibling.shared_blocks = stem.shared_blocks;
  sibling.skipped_stores = stem.skipped_stores;
  due_states_.Fork(stem, sibling);
}

void StoreSaver::Continue(Choice& choice) {
  if (stores_.empty()) return;
  if (kv_.available_blocks(0) < lead_blocks_) FeedHost(choice);
  List(choice, /*computed=*/true);
  due_states_.Continue(choice);
  ListDueStates(&choice);
  Favour(*choice.request);
}

void StoreSaver::Repair(Choice& choice) {
  choice.listed_blocks = 0;
  List(choice, /*computed=*/false);
}

void StoreSaver::FeedHost(Choice& choice) {
  if (host_stores_ == 0 || std::exchange(choice.feeds_host, true)) return;
  if (choice.listed_blocks == 0 || !choice.request->want.may_save()) return;
  kv_.BlockNames(choice.kv, &names_);
  names_.resize(choice.listed_blocks);
  ListBlocks(UseOf(choice), 0, /*repair=*/true, host_stores_);
}

void StoreSaver::ListNearEviction() {
  if (host_stores_ == 0) return;
  for (const EvictableBranch& branch : kv_.TakeNearEviction(lead_blocks_)) {
    if (private_roots_.contains(branch.root)) continue;
    names_ = kv_.listing().Names(branch.root, branch.last);
    const OwnBlocks own = branch.member.has_value()
                              ? OwnBlocks::Of({&*branch.member, 1}, kv_.layout().block_tokens)
                              : OwnBlocks();
    ListBlocks({.root = branch.root, .used_at = now_, .own = own, .feeds_host = true}, branch.first,
               /*repair=*/true, host_stores_);
  }
}

void StoreSaver::SaveBorder(Choice& choice) {
  FeedHost(choice);
  ListSkipped(choice);
  const KvLayout& layout = kv_.layout();
  kv_.BlockNames(choice.kv, &names_);
  Recent use = UseOf(choice);
  const auto end = static_cast<uint32_t>(names_.size());
  if (layout.max_window() > 0) {
    // The border is passed as the end of a prompt, because the windows there are always saved.
    use.ends = {.places = {}, .prompt = kv_.computed(choice.kv)};
    ListBlocks(use, end - std::min(end, layout.BlocksFor(layout.max_window())), /*repair=*/false,
               kAllStores);
  }
  if (layout.has_states())
    ListStates({use.root, names_, choice.started_at, {{.end = end}}, use.own}, kAllStores);
}

void StoreSaver::SaveAllStates() {
  due_states_.WithholdNothing();
  ListDueStates();
}

void StoreSaver::Stop(Choice& choice, bool preempted) {
  const GenerateRequest& want = choice.request->want;
  if (stores_.empty() || !want.may_save()) return;
  // A preempted choice needs its KV back. The other requests promise their clients that it is
  // saved.
  const bool saves_all = preempted || IsPrewarming(want) || want.ends_when_saved;
  if (preempted) FeedHost(choice);
  if (saves_all) ListSkipped(choice);
  due_states_.Stop(choice, saves_all);
  ListDueStates(&choice);
  Favour(*choice.request);
  kv_.BlockNames(choice.kv, &names_);
  if (!preempted) ListTail(choice);
  if (choice.listed_blocks == 0) return;
  Recent use = UseOf(choice);
  use.ends.answer = kv_.computed(choice.kv);
  // SaveAgain ignores the limits for jobs, so only requests that were within them are remembered.
  if (choice.listed_blocks <= choice.shared_blocks) recent_.push_back(use);
  // A prefill that was cut short will go on from its last window.
  const uint32_t window = kv_.layout().BlocksFor(kv_.layout().max_window());
  const bool stopped_early =
      use.ends.answer + WindowEnds::kSavedEndTokens <= use.ends.prompt + kUnitTokens;
  if (window > 0 && stopped_early) {
    const uint32_t first = choice.listed_blocks - std::min(choice.listed_blocks, window);
    ListBlocks(use, first, /*repair=*/false, ~choice.skipped_stores);
  }
  if (recent_.size() > kMaxRecentRequests) recent_.pop_front();
  if (choice.listed_blocks <= choice.first_computed) return;
  // A store counts a lookup as a use of all its blocks. This one wants no answer. It only keeps the
  // store from evicting a prefix's first blocks before the later ones, which are useless alone.
  for (size_t store = 0; store < stores_.size(); ++store) {
    if ((host_stores_ >> store & 1) != 0 && !choice.feeds_host) continue;
    commands_.finds.push_back(
        {store, {/*ticket=*/0, use.root, names_, kv_.layout().group_count()}, use.own});
  }
}

// Lists the choice's full blocks that are not listed yet. `computed`: the choice has just computed
// them. Otherwise it has found them in the cache, and the stores probably have them.
void StoreSaver::List(Choice& choice, bool computed) {
  const GenerateRequest& want = choice.request->want;
  const KvLayout& layout = kv_.layout();
  const uint32_t first = choice.listed_blocks;
  if (!want.may_save() || want.prompt.places.transient ||
      kv_.computed(choice.kv) / layout.block_tokens <= first) {
    return;
  }
  kv_.BlockNames(choice.kv, &names_);
  if (names_.size() <= first) return;  // A staged block gets its name one token later.
  choice.listed_blocks = static_cast<uint32_t>(names_.size());
  const Recent use = UseOf(choice);
  const uint32_t end = choice.listed_blocks;
  const uint64_t unmarked = end - std::clamp(choice.marked_blocks, first, end);
  const uint32_t stores = StoresFor(choice, end, unmarked * layout.block_bytes());
  ListBlocks(use, first, /*repair=*/!computed, stores);
  for (uint32_t others = ~stores; others != 0; others &= others - 1) {
    const int store = std::countr_zero(others);
    // A store that was skipped still gets the blocks that are exempt from its budget.
    const uint32_t exempt = std::max(first, CountExemptBlocks(choice, store));
    if (computed) unshared_blocks_ += end - exempt;
    if (exempt == first) continue;
    kv_.BlockNames(choice.kv, &names_);
    names_.resize(exempt);
    ListBlocks(use, first, /*repair=*/!computed, 1U << store);
  }
}

void StoreSaver::SaveAgain(uint32_t stores) {
  stores |= std::exchange(overflowed_stores_, 0);
  std::unordered_set<BlockHash, HashOfName> listed;
  for (auto recent = recent_.rbegin(); stores != 0 && recent != recent_.rend(); ++recent) {
    names_ = kv_.listing().Names(recent->root, recent->last_block);
    auto first = static_cast<uint32_t>(names_.size());
    // Requests share prefixes, so go back only to the last block that a newer request has listed.
    while (first > 0 && !listed.contains(names_[first - 1])) {
      --first;
      listed.insert(names_[first]);
    }
    if (first == names_.size()) continue;
    ListBlocks(*recent, first, /*repair=*/true, stores);
    if (!kv_.layout().has_states()) continue;
    DueStates::Prefix prefix = {recent->root, names_, recent->used_at, {}, recent->own};
    for (uint32_t end = first + 1; end <= names_.size(); ++end) {
      if (kv_.FindState(prefix.root, names_[end - 1]) == kNoBlock) continue;
      prefix.states.push_back({.end = end, .saved = true});
    }
    if (!prefix.states.empty()) ListStates(prefix, stores);
  }
}

// Lists the blocks of names_ from `first` on, in one lookup for each of `stores`. With `repair`,
// the blocks are not new, and are copied out only after a store has said that it lacks them.
void StoreSaver::ListBlocks(const Recent& use, uint32_t first, bool repair, uint32_t stores) {
  const KvLayout& layout = kv_.layout();
  const BlockHash& root = use.root;
  const uint32_t stores_of_first_group = use.feeds_host ? stores : stores & ~host_stores_;
  if (layout.group_count() == 1) stores = stores_of_first_group;
  // A lookup begins at the start of a run, because that name tells a sharded store which nodes to
  // ask.
  const uint32_t begin = first / kRunBlocks * kRunBlocks;
  for (size_t store = 0; store < stores_.size(); ++store) {
    if ((stores >> store & 1) == 0) continue;
    StoreFind find = {next_ticket_++,
                      root,
                      {names_.begin() + begin, names_.end()},
                      layout.group_count(),
                      first - begin};
    find.member = use.member;
    const StoreCommands::Find& sent = commands_.finds.emplace_back(
        StoreCommands::Find{store, std::move(find), use.own.From(begin)});
    stores_[store].questions.push_back({sent.find.ticket, begin, kNever, {}, sent});
  }
  for (uint32_t i = first; i < names_.size(); ++i) {
    const std::optional<KvBlockPlace> place = kv_.FindBlock(root, names_[i]);
    const BlockHash& run = names_[size_t{i / kRunBlocks} * kRunBlocks];
    for (uint32_t group = 0; place.has_value() && group < layout.group_count(); ++group) {
      if (place->blocks[group] == kNoBlock || !use.ends.Saves(layout, group, i)) continue;
      for (size_t store = 0; store < stores_.size(); ++store) {
        if (((group == 0 ? stores_of_first_group : stores) >> store & 1) == 0) continue;
        const bool is_new = stores_[store].under_way.insert({names_[i], group}).second;
        if (!is_new) continue;
        stores_[store].questions.back().blocks.push_back(
            {{store, root, run, names_[i], i, group, use.used_at, repair, /*holders=*/0, use.member,
              use.own.RootOf(i)}});
      }
    }
  }
}

// Lists the partial block at the end of the prompt, so that a repeated prompt computes only its
// last token. If the prompt needs none, it lists that of the answer.
// REQUIRES: names_ are those of the choice's full blocks.
void StoreSaver::ListTail(Choice& choice) {
  constexpr uint32_t kMinRows = 2;  // A single row spares a repeated prompt nothing.
  const GenerateRequest& want = choice.request->want;
  const RequestSummary& summary = choice.request->summary;
  const uint32_t computed = kv_.computed(choice.kv);
  if (!kv_.has_tails() || want.prompt.places.transient || want.background) return;
  if (choice.index != 0 || computed < summary.prompt_tokens) return;
  const bool of_prompt = summary.prompt_tokens % kUnitTokens >= kMinRows;
  const uint32_t end = of_prompt ? summary.prompt_tokens : computed;
  const uint32_t block = end / kUnitTokens;
  const std::span<const TokenId> tokens = TailTokens(choice.prompt(), block, end);
  if (tokens.size() < kMinRows) return;
  const BlockHash parent = block == 0 ? want.root : names_[block - 1];
  const BlockHash name = ChildHash(parent, tokens);
  const bool was_cached = summary.cached_tokens + 1 >= end;
  std::vector<Listed> groups;
  for (uint32_t group = 0; group < kv_.layout().group_count(); ++group) {
    // The lookup has two names, `parent` and the tail. It gives `parent` the index `block`, so the
    // tail has the next one.
    groups.push_back(
        {.offer = {0, want.root, parent, name, block + 1, group, choice.started_at, was_cached},
         .tail = {tokens.begin(), tokens.end()}});
  }
  const uint32_t reach = was_cached ? choice.shared_blocks : block + 1;
  const OwnBlocks own = OwnBlocks::Of(want.marks, kUnitTokens).Within(block);
  Ask({0, want.root, {parent, name}, kv_.layout().group_count(), /*first=*/1}, own, block, groups,
      tail_stores_ & StoresFor(choice, reach, kv_.layout().block_bytes()));
}

// Lists the checkpoints that have become due. If `choice` is given, it has just computed or found
// them, and its limits apply.
void StoreSaver::ListDueStates(Choice* choice) {
  for (DueStates::Prefix& prefix : due_states_.Take()) {
    const uint64_t bytes = prefix.states.size() * kv_.layout().state_slot_bytes();
    const uint32_t stores =
        choice == nullptr ? kAllStores : StoresFor(*choice, prefix.states.back().end, bytes);
    ListStates(prefix, stores);
    for (uint32_t others = ~stores; others != 0; others &= others - 1) {
      const int store = std::countr_zero(others);
      DueStates::Prefix exempt = prefix;
      std::erase_if(exempt.states, [&](const auto& state) {
        return state.end > CountExemptBlocks(*choice, store);
      });
      ListStates(exempt, 1U << store);
    }
  }
}

// The last state is listed first and with all its pieces, because it spares the most tokens. So it
// can be found before the earlier ones are written.
void StoreSaver::ListStates(const DueStates::Prefix& prefix, uint32_t stores) {
  const KvLayout& layout = kv_.layout();
  std::vector<Listed> pieces;
  for (auto due = prefix.states.rbegin(); due != prefix.states.rend(); ++due) {
    const StoredState state(prefix.root, prefix.own, std::span(prefix.names).first(due->end));
    pieces.clear();
    for (uint32_t number = 0; number < layout.state_pieces(); ++number) {
      const StoredState::Piece piece = state.piece(number);
      pieces.push_back({{0, prefix.root, piece.run, piece.name, piece.index, layout.state_group(),
                         prefix.used_at, /*repair=*/due->saved},
                        /*copied=*/false,
                        state.block(),
                        number});
    }
    Ask(state.Question(layout, /*ticket=*/0), state.own(), /*begin=*/0,
        std::span(pieces).subspan(1), stores);
    // A store finds a state by its first piece, so that piece follows the others. Otherwise a crash
    // could leave a state that looks saved, but is mostly unwritten.
    const uint32_t last = due->end - 1;
    const uint32_t begin = last - last % kRunBlocks;
    Ask({0,
         prefix.root,
         {prefix.names.begin() + begin, prefix.names.begin() + due->end},
         layout.stored_group_count(),
         last - begin},
        state.own(), begin, std::span(pieces).first(1), stores);
  }
}

// Asks each store which of the blocks it lacks. `begin` is the index of the first name of `find`.
// REQUIRES: `own` has all of them, or none.
void StoreSaver::Ask(const StoreFind& find, const OwnBlocks& own, uint32_t begin,
                     std::span<const Listed> blocks, uint32_t stores) {
  for (size_t store = 0; store < stores_.size() && !blocks.empty(); ++store) {
    if ((stores >> store & 1) == 0) continue;
    const uint64_t ticket = next_ticket_++;
    commands_.finds.push_back({store, find, own});
    commands_.finds.back().find.ticket = ticket;
    stores_[store].questions.push_back({ticket, begin, kNever, {}, commands_.finds.back()});
    for (Listed block : blocks) {
      const bool is_new =
          stores_[store].under_way.insert({block.offer.name, block.offer.group}).second;
      if (!is_new) continue;
      block.offer.store = store;
      block.offer.own_root = own.root;
      stores_[store].questions.back().blocks.push_back(block);
    }
  }
}

// Sends the open lookups under a root again, for a prewarming request. A block stays with the first
// lookup that lists it, whose answer may be older than another server's clear. Each lookup is
// repeated only once, so that many such requests cannot postpone its save for ever.
void StoreSaver::RepeatQuestions(const BlockHash& root, TimeUs now) {
  for (size_t store = 0; store < stores_.size(); ++store) {
    for (Question& question : stores_[store].questions) {
      const bool was_sent = question.deadline != kNever;
      if (!was_sent || question.blocks.empty()) continue;
      if (!question.to_repeat.has_value() || question.to_repeat->find.root != root) continue;
      question.ticket = next_ticket_++;
      question.to_repeat->find.ticket = question.ticket;
      question.deadline = now + kMaxAnswerUs;
      question.answer.reset();
      commands_.finds.push_back(*std::move(question.to_repeat));
      question.to_repeat.reset();
    }
  }
}

void StoreSaver::DropRoot(const BlockHash& root) {
  due_states_.DropRoot(root);
  std::erase_if(recent_,
                [&](const Recent& each) { return each.root == root || each.own.root == root; });
  const auto has_root = [&root](const Listed& block) {
    return block.offer.root == root || block.offer.own_root == root;
  };
  const auto drop_from = [&](auto& blocks) {
    for (const Listed& block : blocks) {
      if (has_root(block)) Forget(block);
    }
    std::erase_if(blocks, has_root);
  };
  for (Store& store : stores_) {
    drop_from(store.promised);
    drop_from(store.lacking);
    for (Question& question : store.questions) drop_from(question.blocks);
  }
}

// Copying and offering.

void StoreSaver::Advance(const StoreNews& news, TimeUs now) {
  now_ = now;
  free_buffers_ = news.free_buffers;
  if (!copies_.empty()) copies_.clear();
  for (size_t i = 0; i < std::min(stores_.size(), news.saving.size()); ++i) {
    stores_[i].room = news.saving[i].room;
    stores_[i].spare_bytes = news.saving[i].spare_bytes;
    for (const CopyKey key : news.saving[i].ended) stores_[i].under_way.erase(key);
    for (const BlockHash& root : news.saving[i].dropped)
      NoteFailure(i, root, SaveFailure::kDropped);
    TakeAnswers(i, news, now);
  }
  due_states_.AdvanceTo(now);
  ListNearEviction();
  ListDueStates();
  for (Store& store : stores_) {
    for (Question& question : store.questions) {
      // A lookup has no deadline until the plan that sends it.
      if (question.deadline != kNever) continue;
      question.deadline = now + kMaxAnswerUs;
      CopyNewBlocks(question);
    }
  }
  for (Store& store : stores_) {
    OfferLacking(store.promised);
    OfferLacking(store.lacking);
  }
  const KvLayout& layout = kv_.layout();
  for (const StoreCommands::Offer& offer : commands_.offers) {
    if (offer.group == layout.state_group()) saved_state_bytes_ += layout.block_bytes(offer.group);
  }
}

// Copies a lookup's new blocks out of the KV memory at once, because the next step may evict them
// before the answer comes. Those that find no room wait in the cache.
void StoreSaver::CopyNewBlocks(Question& question) {
  for (Listed& block : question.blocks) {
    if (block.offer.repair) continue;
    const BlockId from = PlaceOf(block);
    if (from == kNoBlock) continue;
    const bool is_copied = Copy(block, from);
    if (!is_copied) return;
  }
}

void StoreSaver::TakeAnswers(size_t store, const StoreNews& news, TimeUs now) {
  std::deque<Question>& questions = stores_[store].questions;
  for (const StoreReplies::Found& found : news.replies[store].found) {
    const auto question = std::find_if(questions.begin(), questions.end(), [&](const auto& each) {
      return each.ticket == found.ticket;
    });
    if (question != questions.end()) question->answer = found;
  }
  for (auto question = questions.begin(); question != questions.end();) {
    const bool oldest = question == questions.begin();
    if (oldest && !question->answer.has_value() && now >= question->deadline) {
      question->answer.emplace().failed = true;
    }
    // Answers are taken in any order, except that the lookup for a state's first piece waits until
    // it is the oldest. It is short and so is answered early, but that piece must be written last.
    const std::optional<StoreReplies::Found>& answer = question->answer;
    if (answer.has_value() && (oldest || !EndsState(*question))) {
      TakeAnswer(store, *question, *answer);
      question = questions.erase(question);
    } else {
      ++question;
    }
  }
}

// Whether the lookup is for the first piece of a state, whose write completes that state.
bool StoreSaver::EndsState(const Question& question) const {
  if (question.blocks.empty()) return false;
  const Listed& block = question.blocks.front();
  return block.offer.group == kv_.layout().state_group() && block.piece == 0;
}

// Offers the lookup's blocks that the store lacks or has too few replicas of, and forgets the
// others.
void StoreSaver::TakeAnswer(size_t store, Question& question, const StoreReplies::Found& found) {
  // An answer has eight bits for the groups of a block, so this key is unique.
  const auto place = [](uint32_t block, uint32_t group) { return block * 8 + group; };
  std::unordered_map<uint32_t, uint32_t> holders;
  for (const StoreReplies::TooFewCopies& each : found.too_few_copies) {
    holders[place(each.block, each.group)] = each.holders;
  }
  for (Listed& block : question.blocks) {
    StoreCommands::Offer& offer = block.offer;
    const uint32_t at = offer.index - question.begin;
    const bool held = at < found.groups.size() && (found.groups[at] >> offer.group & 1) != 0;
    const auto too_few = holders.find(place(at, offer.group));
    if (too_few != holders.end()) {
      offer.holders = too_few->second;
      offer.repair = true;
    } else if (held || (found.failed && offer.repair)) {
      // After a failure only new blocks are offered: a part of the store may still work.
      if (!held) NoteFailure(store, offer.root, SaveFailure::kNoAnswer);
      Forget(block);
      continue;
    }
    if (block.copied) {
      commands_.offers.push_back(offer);
    } else if (question.is_promised) {
      stores_[store].promised.push_back(block);
    } else if (stores_[store].lacking.size() < kMaxLacking) {
      stores_[store].lacking.push_back(block);
    } else {
      overflowed_stores_ |= 1U << store;
      Lose(block);
    }
  }
}

// Copies and offers the blocks that the store lacks, in their order, until there is no more room.
void StoreSaver::OfferLacking(std::deque<Listed>& lacking) {
  while (!lacking.empty()) {
    Listed& block = lacking.front();
    const BlockId from = PlaceOf(block);
    if (from == kNoBlock) {
      Lose(block);
    } else {
      const bool is_copied = Copy(block, from);
      if (!is_copied) return;
      commands_.offers.push_back(block.offer);
    }
    lacking.pop_front();
  }
}

// Where the listed block lies in the KV memory now; kNoBlock if it was evicted.
BlockId StoreSaver::PlaceOf(const Listed& block) const {
  const StoreCommands::Offer& offer = block.offer;
  if (offer.group == kv_.layout().state_group()) {
    const BlockId slot = kv_.FindState(offer.root, block.state_of);
    return slot == kNoBlock ? kNoBlock : kv_.layout().StatePiece(slot, block.piece);
  }
  if (!block.tail.empty()) return kv_.FindTail(offer.root, offer.run, block.tail, offer.group);
  const std::optional<KvBlockPlace> place = kv_.FindBlock(offer.root, offer.name);
  return place.has_value() ? place->blocks[offer.group] : kNoBlock;
}

// Adds a command that copies the block out of the KV memory. Returns false if no buffer is free, or
// if the block's store has its share of the buffers already.
bool StoreSaver::Copy(Listed& block, BlockId from) {
  const StoreCommands::Offer& offer = block.offer;
  Store& store = stores_[offer.store];
  const CopyKey key = {offer.name, offer.group};
  if ((lending_stores_ >> offer.store & 1) != 0) {
    commands_.copies_out.push_back({key, from, 1u << offer.store});
    return block.copied = true;
  }
  if (store.room == 0) return false;
  // The other stores share one copy of a block.
  if (const auto copy = copies_.find(key); copy != copies_.end()) {
    commands_.copies_out[copy->second].stores |= 1u << offer.store;
  } else {
    if (free_buffers_ == 0) return false;
    --free_buffers_;
    copies_.emplace(key, commands_.copies_out.size());
    commands_.copies_out.push_back(
        {key, from, 1u << offer.store, static_cast<uint32_t>(block.tail.size())});
  }
  --store.room;
  block.copied = true;
  return true;
}

void StoreSaver::Forget(const Listed& block) {
  const CopyKey key = {block.offer.name, block.offer.group};
  stores_[block.offer.store].under_way.erase(key);
  if (block.copied) commands_.discards.push_back({block.offer.store, key});
}

// Gives up a block that its store lacks.
void StoreSaver::Lose(const Listed& block) {
  Forget(block);
  // If the store has the block and only wanted another replica, the save has not failed.
  if (block.offer.holders == 0)
    NoteFailure(block.offer.store, block.offer.root, SaveFailure::kEvicted);
  ++lost_blocks_;
  commands_.lost.push_back(block.offer.store);
}

}  // namespace kvasir
