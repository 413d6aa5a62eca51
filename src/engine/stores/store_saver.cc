#include "engine/stores/store_saver.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "engine/stores/state_load.h"
#include "kv/tails.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

constexpr size_t kMaxLacking = 32'768;  // Blocks that wait for one store.
constexpr size_t kMaxRecentRequests = 1024;
// Then a question counts as failed. No request waits for it, only its copies do.
constexpr TimeUs kMaxAnswerUs = 2'500'000;

bool IsPrewarming(const GenerateRequest& want) {
  return want.output == Output::kCache && !want.background;
}

// The blocks from the start that the client will probably use again.
uint32_t CountMarkedBlocks(const Choice& choice, uint32_t block_tokens) {
  const GenerateRequest& want = choice.request->want;
  if (!want.prompt.places.one_off || IsPrewarming(want)) return UINT32_MAX;
  uint32_t count = 0;
  for (const uint32_t mark : want.prompt.places.marks) {
    const bool is_clients = !want.prompt.adapter.has_value() || mark != want.prompt.adapter->start;
    if (is_clients) count = std::max(count, mark / block_tokens);
  }
  return count;
}

// The reply to prewarming says that the stores have the KV, which another server may have cleared.
void AskAfreshIfPrewarming(const ActiveRequest& request, StoreCommands& commands) {
  if (!IsPrewarming(request.want)) return;
  for (auto& [store, find] : commands.finds) {
    if (find.root != request.want.root) continue;
    find.fresh_since = std::max(find.fresh_since, request.submitted_at);
  }
}

}  // namespace

StoreSaver::StoreSaver(const StoreSetup& setup, const KvCache& kv, const StepCost& cost,
                       StoreCommands& commands)
    : kv_(kv),
      commands_(commands),
      stores_(setup.kinds.size()),
      tail_stores_(setup.tail_stores),
      due_states_(kv, cost) {
  for (size_t i = 0; i < stores_.size(); ++i) stores_[i].kind = setup.kinds[i];
}

bool StoreSaver::saving() const {
  return std::any_of(stores_.begin(), stores_.end(), [](const Store& store) {
    return !store.questions.empty() || !store.lacking.empty();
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

// A row's own KV.

// What the store is about to write. It probably has the cached blocks for which it is being asked.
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

// The stores that get `bytes` of the choice's KV, which reach to the block `end`. A store that was
// skipped stays so, because KV after a gap is of little use.
uint32_t StoreSaver::StoresFor(Choice& choice, uint32_t end, uint64_t bytes) {
  uint32_t stores = kAllStores;
  for (size_t i = 0; i < stores_.size(); ++i) {
    if (end <= CountExemptBlocks(choice, i)) continue;
    const uint64_t spare_bytes = stores_[i].spare_bytes.value_or(0);
    if (bytes > spare_bytes || bytes + QueuedBytes(stores_[i]) > spare_bytes)
      choice.skipped_stores |= 1U << i;
    stores &= ~(choice.skipped_stores & 1U << i);
  }
  return stores;
}

// From now on the choice saves like a chat.
void StoreSaver::ListSkipped(Choice& choice) {
  const uint32_t marked = std::exchange(choice.marked_blocks, UINT32_MAX);
  choice.shared_blocks = UINT32_MAX;
  if (std::exchange(choice.skipped_stores, 0) == 0) return;
  choice.listed_blocks = std::min(choice.listed_blocks, marked);
  List(choice, /*computed=*/true);
}

// Listing.

void StoreSaver::Start(Choice& choice, TimeUs now) {
  choice.listed_blocks = choice.skipped_stores = 0;
  choice.marked_blocks = CountMarkedBlocks(choice, kv_.layout().block_tokens);
  choice.shared_blocks = std::max(choice.marked_blocks, choice.first_computed);
  choice.started_at = now;
  if (stores_.empty()) return;
  if (IsPrewarming(choice.request->want)) RepeatQuestions(choice.request->want.root, now);
  List(choice, /*computed=*/false);
  due_states_.Start(choice);
  ListDueStates(&choice);
  AskAfreshIfPrewarming(*choice.request, commands_);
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
  List(choice, /*computed=*/true);
  due_states_.Continue(choice);
  ListDueStates(&choice);
  AskAfreshIfPrewarming(*choice.request, commands_);
}

void StoreSaver::Repair(Choice& choice) {
  choice.listed_blocks = 0;
  List(choice, /*computed=*/false);
}

void StoreSaver::SaveBorder(Choice& choice) {
  ListSkipped(choice);
  const KvLayout& layout = kv_.layout();
  const BlockHash& root = choice.request->want.root;
  kv_.BlockNames(choice.kv, &names_);
  const auto end = static_cast<uint32_t>(names_.size());
  if (layout.max_window() > 0) {
    // The windows at a prompt's end are always saved.
    const Recent use = {
        root, names_.back(), choice.started_at, {.places = {}, .prompt = kv_.computed(choice.kv)}};
    ListBlocks(use, end - std::min(end, layout.BlocksFor(layout.max_window())), /*repair=*/false,
               kAllStores);
  }
  if (layout.has_states())
    ListStates({root, names_, choice.started_at, {{.end = end}}}, kAllStores);
}

void StoreSaver::SaveAllStates() {
  due_states_.WithholdNothing();
  ListDueStates();
}

void StoreSaver::Stop(Choice& choice, bool preempted) {
  const GenerateRequest& want = choice.request->want;
  if (stores_.empty() || !want.may_save()) return;
  const bool saves_all = preempted || IsPrewarming(want) || want.ends_when_saved;
  if (saves_all) ListSkipped(choice);
  due_states_.Stop(choice, saves_all);
  ListDueStates(&choice);
  AskAfreshIfPrewarming(*choice.request, commands_);
  kv_.BlockNames(choice.kv, &names_);
  if (!preempted) ListTail(choice);
  if (choice.listed_blocks == 0) return;
  Recent use = {want.root, names_.back(), choice.started_at, kv_.window_ends(choice.kv)};
  use.ends.answer = kv_.computed(choice.kv);
  if (choice.listed_blocks <= choice.shared_blocks) recent_.push_back(use);
  // A prefill that was cut short will go on from its last window.
  const uint32_t window = kv_.layout().BlocksFor(kv_.layout().max_window());
  if (window > 0 &&
      use.ends.answer + WindowEnds::kSavedEndTokens <= use.ends.prompt + kUnitTokens) {
    const uint32_t first = choice.listed_blocks - std::min(choice.listed_blocks, window);
    ListBlocks(use, first, /*repair=*/false, ~choice.skipped_stores);
  }
  if (recent_.size() > kMaxRecentRequests) recent_.pop_front();
  if (choice.listed_blocks <= choice.first_computed) return;
  // To a store, a question is a use of all its blocks. So it does not evict the first ones of a
  // prefix before those that it got later.
  for (size_t store = 0; store < stores_.size(); ++store) {
    commands_.finds.push_back(
        {store, {/*ticket=*/0, choice.request->want.root, names_, kv_.layout().group_count()}});
  }
}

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
  const Recent use = {want.root, names_.back(), choice.started_at, kv_.window_ends(choice.kv)};
  const uint32_t end = choice.listed_blocks;
  const uint64_t unmarked = end - std::clamp(choice.marked_blocks, first, end);
  const uint32_t stores = StoresFor(choice, end, unmarked * layout.block_bytes());
  ListBlocks(use, first, /*repair=*/!computed, stores);
  for (uint32_t others = ~stores; others != 0; others &= others - 1) {
    const int store = std::countr_zero(others);
    const uint32_t exempt = std::max(first, CountExemptBlocks(choice, store));
    if (computed) unshared_blocks_ += end - exempt;
    if (exempt == first) continue;
    kv_.BlockNames(choice.kv, &names_);
    names_.resize(exempt);
    ListBlocks(use, first, /*repair=*/!computed, 1U << store);
  }
}

void StoreSaver::SaveAgain(uint32_t stores) {
  std::unordered_set<BlockHash, HashOfName> listed;
  for (auto recent = recent_.rbegin(); stores != 0 && recent != recent_.rend(); ++recent) {
    names_ = kv_.listing().Names(recent->root, recent->last_block);
    auto first = static_cast<uint32_t>(names_.size());
    while (first > 0 && listed.insert(names_[first - 1]).second) --first;
    if (first == names_.size()) continue;
    ListBlocks(*recent, first, /*repair=*/true, stores);
    if (!kv_.layout().has_states()) continue;
    DueStates::Prefix prefix = {recent->root, names_, recent->used_at, {}};
    for (uint32_t end = first + 1; end <= names_.size(); ++end) {
      if (kv_.FindState(prefix.root, names_[end - 1]) == kNoBlock) continue;
      prefix.states.push_back({.end = end, .saved = true});
    }
    if (!prefix.states.empty()) ListStates(prefix, stores);
  }
}

// Lists the blocks of names_ from `first` on.
void StoreSaver::ListBlocks(const Recent& use, uint32_t first, bool repair, uint32_t stores) {
  const KvLayout& layout = kv_.layout();
  const BlockHash& root = use.root;
  const uint32_t begin = first / kRunBlocks * kRunBlocks;
  for (size_t store = 0; store < stores_.size(); ++store) {
    if ((stores >> store & 1) == 0) continue;
    StoreFind find = {next_ticket_++,
                      root,
                      {names_.begin() + begin, names_.end()},
                      layout.group_count(),
                      first - begin};
    stores_[store].questions.push_back({find.ticket, begin, kNever, {}, find});
    commands_.finds.push_back({store, std::move(find)});
  }
  for (uint32_t i = first; i < names_.size(); ++i) {
    const std::optional<KvBlockPlace> place = kv_.FindBlock(root, names_[i]);
    const BlockHash& run = names_[size_t{i / kRunBlocks} * kRunBlocks];
    for (uint32_t group = 0; place.has_value() && group < layout.group_count(); ++group) {
      if (place->blocks[group] == kNoBlock || !use.ends.Saves(layout, group, i)) continue;
      for (size_t store = 0; store < stores_.size(); ++store) {
        if ((stores >> store & 1) == 0) continue;
        if (!stores_[store].under_way.insert({names_[i], group}).second) continue;
        stores_[store].questions.back().blocks.push_back(
            {{store, root, run, names_[i], i, group, use.used_at, repair}});
      }
    }
  }
}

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
    // The question counts `parent` as the block `block`.
    groups.push_back(
        {.offer = {0, want.root, parent, name, block + 1, group, choice.started_at, was_cached},
         .tail = {tokens.begin(), tokens.end()}});
  }
  const uint32_t reach = was_cached ? choice.shared_blocks : block + 1;
  Ask({0, want.root, {parent, name}, kv_.layout().group_count(), /*first=*/1}, block, groups,
      tail_stores_ & StoresFor(choice, reach, kv_.layout().block_bytes()));
}

// `choice`, if given, has just computed or found them.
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

// The last state goes first and whole, because it saves most.
void StoreSaver::ListStates(const DueStates::Prefix& prefix, uint32_t stores) {
  const KvLayout& layout = kv_.layout();
  std::vector<Listed> pieces;
  for (auto due = prefix.states.rbegin(); due != prefix.states.rend(); ++due) {
    const StoredState state(prefix.root, std::span(prefix.names).first(due->end));
    pieces.clear();
    for (uint32_t number = 0; number < layout.state_pieces(); ++number) {
      const StoredState::Piece piece = state.piece(number);
      pieces.push_back({{0, prefix.root, piece.run, piece.name, piece.index, layout.state_group(),
                         prefix.used_at, /*repair=*/due->saved},
                        /*copied=*/false,
                        state.block(),
                        number});
    }
    Ask(state.Question(layout, /*ticket=*/0), /*begin=*/0, std::span(pieces).subspan(1), stores);
    // The first piece says that its state is there, so it follows the others.
    const uint32_t last = due->end - 1;
    const uint32_t begin = last - last % kRunBlocks;
    Ask({0,
         prefix.root,
         {prefix.names.begin() + begin, prefix.names.begin() + due->end},
         layout.stored_group_count(),
         last - begin},
        begin, std::span(pieces).first(1), stores);
  }
}

// Asks each store which of the blocks it lacks. `begin` is the index of the first name of `find`.
void StoreSaver::Ask(const StoreFind& find, uint32_t begin, std::span<const Listed> blocks,
                     uint32_t stores) {
  for (size_t store = 0; store < stores_.size() && !blocks.empty(); ++store) {
    if ((stores >> store & 1) == 0) continue;
    commands_.finds.push_back({store, find});
    const uint64_t ticket = commands_.finds.back().find.ticket = next_ticket_++;
    stores_[store].questions.push_back({ticket, begin, kNever, {}, find});
    for (Listed block : blocks) {
      if (!stores_[store].under_way.insert({block.offer.name, block.offer.group}).second) continue;
      block.offer.store = store;
      stores_[store].questions.back().blocks.push_back(block);
    }
  }
}

// A block stays with the first question that lists it, whose answer may be too old for prewarming.
// Each question is repeated only once, so that many such requests cannot postpone it forever.
void StoreSaver::RepeatQuestions(const BlockHash& root, TimeUs now) {
  for (size_t store = 0; store < stores_.size(); ++store) {
    for (Question& question : stores_[store].questions) {
      const bool was_sent = question.deadline != kNever;
      if (!was_sent || question.blocks.empty()) continue;
      if (!question.to_repeat.has_value() || question.to_repeat->root != root) continue;
      question.ticket = question.to_repeat->ticket = next_ticket_++;
      question.deadline = now + kMaxAnswerUs;
      question.answer.reset();
      commands_.finds.push_back({store, *std::move(question.to_repeat)});
      question.to_repeat.reset();
    }
  }
}

void StoreSaver::DropRoot(const BlockHash& root) {
  due_states_.DropRoot(root);
  std::erase_if(recent_, [&](const Recent& each) { return each.root == root; });
  const auto forgets = [&](const Listed& block) {
    if (block.offer.root != root) return false;
    Forget(block);
    return true;
  };
  for (Store& store : stores_) {
    std::erase_if(store.lacking, forgets);
    for (Question& question : store.questions) std::erase_if(question.blocks, forgets);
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
  ListDueStates();
  for (Store& store : stores_) {
    for (Question& question : store.questions) {
      if (question.deadline != kNever) continue;
      question.deadline = now + kMaxAnswerUs;
      for (Listed& block : question.blocks) {
        const BlockId from = block.offer.repair ? kNoBlock : PlaceOf(block);
        if (from != kNoBlock && !Copy(block, from)) break;
      }
    }
  }
  for (size_t i = 0; i < stores_.size(); ++i) OfferLacking(i);
  const KvLayout& layout = kv_.layout();
  for (const StoreCommands::Offer& offer : commands_.offers) {
    if (offer.group == layout.state_group()) saved_state_bytes_ += layout.block_bytes(offer.group);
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
    // Short questions are answered sooner, but a state's first piece must not overtake the others.
    const std::optional<StoreReplies::Found>& answer = question->answer;
    if (answer.has_value() && (oldest || !EndsState(*question))) {
      TakeAnswer(store, *question, *answer);
      question = questions.erase(question);
    } else {
      ++question;
    }
  }
}

bool StoreSaver::EndsState(const Question& question) const {
  if (question.blocks.empty()) return false;
  const Listed& block = question.blocks.front();
  return block.offer.group == kv_.layout().state_group() && block.piece == 0;
}

void StoreSaver::TakeAnswer(size_t store, Question& question, const StoreReplies::Found& found) {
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
    } else if (stores_[store].lacking.size() < kMaxLacking) {
      stores_[store].lacking.push_back(block);
    } else {
      Lose(block);
    }
  }
}

void StoreSaver::OfferLacking(size_t store) {
  for (std::deque<Listed>& lacking = stores_[store].lacking; !lacking.empty();
       lacking.pop_front()) {
    Listed& block = lacking.front();
    const BlockId from = PlaceOf(block);
    if (from == kNoBlock) {
      Lose(block);
    } else if (Copy(block, from)) {
      commands_.offers.push_back(block.offer);
    } else {
      return;
    }
  }
}

// kNoBlock if it was evicted.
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

// False if the plan or the block's store has no room for the copy.
bool StoreSaver::Copy(Listed& block, BlockId from) {
  const StoreCommands::Offer& offer = block.offer;
  Store& store = stores_[offer.store];
  if (store.room == 0) return false;
  const CopyKey key = {offer.name, offer.group};
  // Sealing may encrypt a buffer, and the host's memory keeps blocks as they are.
  const bool shares = store.kind != BlockStore::Kind::kHost;
  if (const auto copy = copies_.find(key); shares && copy != copies_.end()) {
    commands_.copies_out[copy->second].stores |= 1u << offer.store;
  } else {
    if (free_buffers_ == 0) return false;
    --free_buffers_;
    if (shares) copies_.emplace(key, commands_.copies_out.size());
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

void StoreSaver::Lose(const Listed& block) {
  Forget(block);
  if (block.offer.holders == 0)
    NoteFailure(block.offer.store, block.offer.root, SaveFailure::kEvicted);
  ++lost_blocks_;
  commands_.lost.push_back(block.offer.store);
}

}  // namespace kvasir
