#include "engine/stores/store_client.h"

#include <algorithm>
#include <bit>
#include <set>
#include <utility>

#include "base/check.h"
#include "engine/stores/store_answers.h"
#include "engine/stores/store_prices.h"
#include "kv/tails.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

constexpr TimeUs kMinSearchUs = 250'000;
constexpr uint64_t kLoadingBytes = 32 << 20;  // With so many in flight, a store gets no more loads.
constexpr uint64_t kMaxPreparedBytes = 1 << 30;
constexpr uint64_t kPreparedBytesATurn = 4 << 20;  // A new request waits for them.

}  // namespace

StoreClient::StoreClient(std::vector<BlockStore*> stores, std::shared_ptr<BlockBuffers> buffers,
                         ModelRunner& runner)
    : stores_(std::move(stores)),
      lookups_(stores_.begin(), stores_.end()),
      buffers_(std::move(buffers)),
      runner_(runner),
      layout_(runner.kv_layout()),
      copies_(stores_.size()) {
  news_.saving.resize(stores_.size());
  news_.replies.resize(stores_.size());
}

StoreClient::~StoreClient() {
  while (!EndCopies() && !runner_.has_failed()) {  // Unfinished copies still use the buffers.
  }
}

uint32_t StoreClient::StepBlocks() const {
  return runner_.profile().copies_aside ? layout_.BlocksFor(runner_.limits().max_rows) : 0;
}

StoreSetup StoreClient::setup() const {
  StoreSetup setup;
  if (stores_.empty()) return setup;
  for (const BlockStore* store : stores_) {
    const bool takes_tails = store->kind() != BlockStore::Kind::kHost && !store->is_bucket();
    if (takes_tails) setup.tail_stores |= 1u << setup.kinds.size();
    if (store->lends_memory()) setup.lending_stores |= 1u << setup.kinds.size();
    setup.kinds.push_back(store->kind());
  }
  setup.step_blocks = StepBlocks();
  setup.max_load_blocks = std::max(1u, buffers_->count() / 2 / layout_.group_count());
  return setup;
}

std::span<std::byte> StoreClient::KvBytes(const BlockBuffer& buffer, uint32_t group) const {
  return buffer.bytes().subspan(BlockCodec::kHeaderBytes, layout_.block_bytes(group));
}

StoreNews& StoreClient::Collect() {
  if (stores_.empty()) return news_;
  EndCopies();
  // Half of the buffers are for loading, for which requests wait. Of the other half, a slow store
  // leaves a quarter to the others.
  const uint32_t for_loading = buffers_->count() / 2;
  const size_t for_saving = buffers_->count() - for_loading;
  const bool is_shared = std::ranges::count(stores_, false, &BlockStore::lends_memory) > 1;
  const size_t max_copies = is_shared ? for_saving - for_saving / 4 : for_saving;
  for (size_t i = 0; i < stores_.size(); ++i) {
    lookups_[i].Poll(&news_.replies[i]);
    AnswerSearches(i, news_.replies[i].found);
    StoreNews::Saving& saving = news_.saving[i];
    saving.ended.clear();
    saving.dropped.clear();
    size_t copies = copies_[i].kept.size();
    std::erase_if(copies_[i].offered, [&](const Offered& each) {
      const bool holds_buffer = !each.buffer.expired();
      const bool ended = !holds_buffer && each.receipt.use_count() == 1;
      if (holds_buffer) ++copies;
      if (ended) saving.ended.push_back(each.key);
      // Unlike a load, an exchange cannot see a value from before the store let go.
      if (ended && !each.receipt->exchange(true)) saving.dropped.push_back(each.root);
      return ended;
    });
    saving.spare_bytes = stores_[i]->spare_bytes();
    saving.room = static_cast<uint32_t>(max_copies - std::min(max_copies, copies));
  }
  StartLoads();
  news_.awaits_slow_member = std::ranges::any_of(stores_, &BlockStore::AwaitsSlowMember);
  news_.free_buffers = std::min(buffers_->free_count(), SavingBuffersLeft(for_saving));
  return news_;
}

// How many of `for_saving` buffers no copy uses.
uint32_t StoreClient::SavingBuffersLeft(size_t for_saving) {
  std::erase_if(copied_, [](const auto& each) { return each.expired(); });
  return static_cast<uint32_t>(for_saving - std::min(for_saving, copied_.size()));
}

void StoreClient::CarryOut(StoreCommands& commands) {
  for (const StoreCommands::Discard& discard : commands.discards) {
    copies_[discard.store].kept.erase(discard.key);
  }
  for (const StoreCommands::CopyOut& copy : commands.copies_out) CopyOut(copy);
  for (StoreCommands::CopyIn& copy : commands.copies_in) {
    runner_.WriteKv(copy.group, copy.to, KvBytes(copy.from, copy.group));
    in_transfer_.push_back({std::move(copy.from)});
  }
  for (const StoreCommands::Offer& offer : commands.offers) Offer(offer);
  for (const size_t store : commands.lost) stores_[store]->NoteMissedCopies(1);
  for (StoreCommands::Find& find : commands.finds)
    lookups_[find.store].Find(std::move(find.find), find.own);
  EndCopies();
  for (const uint64_t ticket : commands.stopped) {
    std::erase_if(loads_, [ticket](const auto& each) { return each.load.ticket == ticket; });
  }
  for (StoreCommands::Load& next : commands.loads) {
    if (!stores_[next.store]->lends_memory()) {
      loads_.push_back(std::move(next));
      continue;
    }
    for (const auto& [name, group] : next.blocks)
      next.load.blocks.push_back({name, group, BlockBuffer({}, nullptr)});
    lookups_[next.store].Load(std::move(next.load), next.own_root);
  }
  StartLoads();
}

void StoreClient::CopyOut(const StoreCommands::CopyOut& copy) {
  if (const size_t first = std::countr_zero(copy.stores); stores_[first]->lends_memory()) {
    BlockBuffer lent = stores_[first]->Lend(copy.key.group).value_or(BlockBuffer({}, nullptr));
    copies_[first].kept.emplace(copy.key, Copy{lent.Share(), nullptr});
    if (lent.bytes().empty()) return;
    runner_.ReadKv(copy.key.group, copy.from, KvBytes(lent, copy.key.group));
    return in_transfer_.push_back({std::move(lent)});
  }
  std::optional<BlockBuffer> taken = buffers_->Take();
  KV_CHECK(taken.has_value());  // Only this thread takes buffers.
  const auto owner = std::make_shared<const BlockBuffer>(*std::move(taken));
  copied_.push_back(owner);
  BlockBuffer buffer(owner->bytes(), owner);
  runner_.ReadKv(copy.key.group, copy.from, KvBytes(buffer, copy.key.group));
  const auto sealing = std::make_shared<std::once_flag>();
  for (size_t i = 0; i < stores_.size(); ++i) {
    if ((copy.stores >> i & 1) != 0)
      copies_[i].kept.emplace(copy.key, Copy{buffer.Share(), sealing});
  }
  in_transfer_.push_back({std::move(buffer), copy.key.group, copy.tail_rows});
}

void StoreClient::Offer(const StoreCommands::Offer& offer) {
  Copies& copies = copies_[offer.store];
  auto copy = copies.kept.extract({offer.name, offer.group});
  KV_CHECK(!copy.empty());
  const auto owner = std::make_shared<const BlockBuffer>(std::move(copy.mapped().buffer));
  // With holders, the store has the block already, and only wants a further copy.
  const auto receipt = std::make_shared<std::atomic<bool>>(offer.holders != 0);
  copies.offered.push_back({copy.key(), offer.root, owner, receipt});
  offers_.push_back({ended_copies_ + in_transfer_.size(), stores_[offer.store],
                     StoreOffer{.root = offer.own_root.value_or(offer.root),
                                .run = offer.run,
                                .name = offer.name,
                                .index = offer.index,
                                .group = offer.group,
                                .used_at = offer.used_at,
                                .buffer = stores_[offer.store]->lends_memory()
                                              ? owner->Share()
                                              : BlockBuffer(owner->bytes(), owner),
                                .repair = offer.repair,
                                .holders = offer.holders,
                                .sealing = std::move(copy.mapped().sealing),
                                .receipt = receipt,
                                .member = offer.member},
                     owner});
}

void StoreClient::Flush() {
  for (BlockStore* store : stores_) store->Flush();
}

void StoreClient::DropRoot(const BlockHash& root) {
  std::erase_if(offers_, [&](const auto& each) { return each.offer.root == root; });
}

// Starts each prompt's loads in their order, each when all its buffers can be had.
void StoreClient::StartLoads() {
  if (loads_.empty()) return;
  std::erase_if(in_flight_, [](const LoadInFlight& each) { return each.buffers.expired(); });
  // A long load must leave buffers for new blocks, which the next step may evict.
  const uint32_t spare = SavingBuffersLeft(buffers_->count() / 4);
  // By store and ticket. A smaller load that overtook would hold buffers that the earlier one needs.
  std::set<std::pair<size_t, uint64_t>> waiting;
  for (auto next = loads_.begin(); next != loads_.end();) {
    const std::pair prompt(next->store, next->load.ticket);
    const bool may_start =
        !waiting.contains(prompt) &&
        (stores_[next->store]->is_sharded() ? FitsShare(*next, spare) : FitsWindow(next->store));
    if (!may_start) {
      waiting.insert(prompt);
      ++next;
    } else if (StartLoad(*next, spare)) {
      next = loads_.erase(next);
    } else {
      return;
    }
  }
}

// Few buffers are used again and again, because the first use of each costs page faults. But there
// are always two loads, so that the store reads one while the other is copied in.
bool StoreClient::FitsWindow(size_t store) const {
  if (stores_[store]->is_bucket()) return true;  // Only many loads at once hide its latency.
  uint32_t count = 0;
  uint64_t bytes = 0;
  for (const LoadInFlight& load : in_flight_) {
    if (load.store != store) continue;
    ++count;
    bytes += load.bytes;
  }
  // A GPU takes a step's blocks in each plan, so as many must have come by then.
  return count < 2 || bytes < std::max(kLoadingBytes, StepBlocks() * layout_.block_bytes());
}

// Many runs must be in flight to keep all nodes of a sharded store at work. But a prompt holds only
// about twice as many buffers as it leaves free, so one that waits for a slow node stops no other.
// Nor do many: the last buffers are only for a prompt's next run, if a node can send that at once.
// Source: Choudhury and Hahne 1998, dynamic queue length thresholds.
bool StoreClient::FitsShare(const StoreCommands::Load& next, uint32_t spare) const {
  size_t held = 0;
  bool has_loads = false;
  for (const LoadInFlight& load : in_flight_) {
    // A tail does not count, because it keeps its buffers until the runs before it have come.
    has_loads |= load.store == next.store && load.buffer_count > layout_.group_count();
    if (load.store == next.store && load.ticket == next.load.ticket) held += load.buffer_count;
  }
  const size_t needed = next.blocks.size() + spare, free_count = buffers_->free_count();
  if (needed + std::max<size_t>(held / 2 + 1, buffers_->count() / 8) <= free_count) return true;
  return held == 0 && (!has_loads || !stores_[next.store]->WouldQueue(next.load));
}

// False if no more than `spare` buffers would be left.
bool StoreClient::StartLoad(StoreCommands::Load& next, uint32_t spare) {
  const auto taken = std::make_shared<std::vector<BlockBuffer>>();
  uint64_t bytes = 0;
  for (const StoreCommands::Load::Block& block : next.blocks) {
    std::optional<BlockBuffer> buffer = buffers_->Take(spare);
    if (!buffer.has_value()) {
      next.load.blocks.clear();
      return false;
    }
    // Groups differ in size, and a sharded store judges its nodes by the bytes that they fill.
    const std::span<std::byte> pages = buffer->bytes().first(
        BlockBuffers::WholePages(BlockCodec::kHeaderBytes + layout_.block_bytes(block.group)));
    next.load.blocks.push_back({block.name, block.group, BlockBuffer(pages, taken)});
    taken->push_back(*std::move(buffer));
    bytes += layout_.block_bytes(block.group);
  }
  in_flight_.push_back({next.store, next.load.ticket, taken->size(), bytes, taken});
  lookups_[next.store].Load(std::move(next.load), next.own_root);
  return true;
}

bool StoreClient::PrepareKv(const KvCache& kv, bool is_unused) {
  // Later, a store's threads may hold its lock, and its new blocks come from this cache anyway.
  for (size_t i = 0; is_unused && i < stores_.size(); ++i) {
    const bool is_remote = stores_[i]->kind() == BlockStore::Kind::kRemote;  // It tells no size.
    stored_bytes_ = std::max(stored_bytes_, is_remote ? UINT64_MAX : stores_[i]->numbers().bytes);
  }
  const uint64_t block_bytes = std::max<uint64_t>(layout_.block_bytes(0), 1);
  const uint64_t bytes = std::min({stored_bytes_, kMaxPreparedBytes, kv.budget().limit_bytes()});
  const uint32_t end = std::min({static_cast<uint32_t>(bytes / block_bytes), kv.block_count(0),
                                 layout_.BlocksFor(kv.max_sequence_tokens())});
  const uint32_t begin = std::max(prepared_blocks_, kv.budget().pool(0).resident_count());
  prepared_blocks_ = begin;
  if (begin >= end) return false;
  prepared_blocks_ =
      std::min(end, begin + 1 + static_cast<uint32_t>(kPreparedBytesATurn / block_bytes));
  runner_.PrepareKv(begin, prepared_blocks_);
  return true;
}

// Gives the stores what the runner has copied out, and frees the buffers of what it has copied in.
// False if it still copies. Copies end one by one, because with stages some are always in flight.
bool StoreClient::EndCopies() {
  if (!copying()) return true;
  const size_t unfinished = runner_.UnfinishedKvCopies();
  for (; in_transfer_.size() > unfinished; in_transfer_.pop_front()) {
    const auto& [buffer, group, tail_rows] = in_transfer_.front();
    if (tail_rows > 0) ZeroUnusedRows(layout_, group, tail_rows, KvBytes(buffer, group));
    ++ended_copies_;
  }
  for (; !offers_.empty() && offers_.front().after_copies <= ended_copies_; offers_.pop_front()) {
    offers_.front().store->Offer(std::move(offers_.front().offer));
  }
  return !copying();
}

std::shared_ptr<StoreSearch> StoreClient::Search(const KvPrompt& prompt, const StepCost& cost,
                                                 TimeUs now) {
  std::erase_if(searches_, [](const auto& each) { return each.expired(); });
  auto search = std::make_shared<StoreSearch>();
  search->ticket = next_ticket_++;
  search->blocks = static_cast<uint32_t>(prompt.names.size());
  const double compute_us =
      cost.MicrosecondsFor(cost.Work(search->blocks * layout_.block_tokens, 0));
  const TimeUs patience_us = std::max(kMinSearchUs, static_cast<TimeUs>(compute_us));
  // A store of several parts answers with what it has when the patience ends.
  search->deadline = now + patience_us + kMinSearchUs;
  search->grace_us = cost.knows_rate() ? 0 : StorePrices::kGraceUs;
  search->answers.resize(stores_.size());
  searches_.push_back(search);
  for (SplitLookups& store : lookups_) {
    store.Find({search->ticket,
                prompt.root,
                {prompt.names.begin(), prompt.names.end()},
                layout_.stored_group_count(),
                /*first=*/0,
                /*needed=*/search->blocks,
                patience_us},
               OwnBlocks::Of(prompt.marks, layout_.block_tokens));
  }
  return search;
}

void StoreClient::AnswerSearches(size_t store, std::span<const StoreReplies::Found> replies) {
  for (const StoreReplies::Found& found : replies) {
    for (const std::weak_ptr<StoreSearch>& each : searches_) {
      const std::shared_ptr<StoreSearch> search = each.lock();
      if (search != nullptr && search->ticket == found.ticket)
        search->answers[store] = found.groups;
    }
  }
}

std::optional<StoredTokens> StoreClient::ResultOf(const StoreSearch& search, TimeUs now) const {
  StoredTokens result;
  for (size_t i = 0; i < stores_.size(); ++i) {
    if (!search.answers[i].has_value()) {
      const bool is_local = stores_[i]->kind() != BlockStore::Kind::kRemote;
      if (now < search.deadline + (is_local ? search.grace_us : 0)) return std::nullopt;
      continue;
    }
    const uint32_t blocks = StoredPrefixEnd(layout_, *search.answers[i], 0, search.blocks);
    uint64_t& most = result.From(stores_[i]->kind());
    most = std::max<uint64_t>(most, blocks * layout_.block_tokens);
  }
  return result;
}

}  // namespace kvasir
