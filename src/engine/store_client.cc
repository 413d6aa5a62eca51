#include "engine/store_client.h"

#include <algorithm>
#include <utility>

#include "base/check.h"
#include "engine/store_loader.h"
#include "store/block_codec.h"

namespace kvasir {
namespace {

// While requests run: the share of time for copying out, and the most that is saved up.
constexpr double kCopyShare = 0.02;
constexpr double kMaxCopyCreditUs = 2'000;
// Time for copying out in one turn while no request runs. A new request waits about this long.
constexpr double kIdleCopyUs = 5'000;

}  // namespace

StoreClient::StoreClient(std::vector<BlockStore*> stores, std::shared_ptr<BlockBuffers> buffers,
                         ModelRunner& runner, const Clock& clock)
    : stores_(std::move(stores)),
      buffers_(std::move(buffers)),
      runner_(runner),
      layout_(runner.kv_layout()),
      clock_(clock) {
  news_.replies.resize(stores_.size());
}

StoreClient::~StoreClient() {
  while (!EndCopies()) {  // Unfinished copies still use the buffers.
  }
}

StoreSetup StoreClient::setup() const {
  StoreSetup setup;
  if (stores_.empty()) return setup;
  for (const BlockStore* store : stores_) setup.kinds.push_back(store->kind());
  setup.max_load_blocks = std::max(1u, buffers_->count() / 2 / layout_.group_count());
  return setup;
}

std::span<std::byte> StoreClient::KvBytes(const BlockBuffer& buffer, uint32_t group) const {
  return buffer.bytes().subspan(BlockCodec::kHeaderBytes, layout_.block_bytes(group));
}

StoreNews& StoreClient::Collect(bool saving, bool requests_run, TimeUs now) {
  for (size_t i = 0; i < stores_.size(); ++i) {
    stores_[i]->Poll(&news_.replies[i]);
    AnswerSearches(i, news_.replies[i].found);
  }
  const auto earned_us = kCopyShare * static_cast<double>(now - collected_at_);
  copy_credit_us_ =
      requests_run ? std::min(kMaxCopyCreditUs, copy_credit_us_ + earned_us) : kIdleCopyUs;
  collected_at_ = now;
  const bool copies_ended = EndCopies();
  StartLoads();
  if (saving && copies_ended) ReserveBuffers();
  news_.max_offers = static_cast<uint32_t>(reserved_.size());
  return news_;
}

void StoreClient::ReserveBuffers() {
  while (static_cast<double>(reserved_.size()) * copy_us_ < copy_credit_us_) {
    // Half of the buffers are for loading, for which requests wait.
    std::optional<BlockBuffer> buffer = buffers_->Take(buffers_->count() / 2);
    if (!buffer.has_value()) return;
    reserved_.push_back(*std::move(buffer));
  }
}

void StoreClient::CarryOut(StoreCommands& commands) {
  for (StoreCommands::CopyIn& copy : commands.copies_in) {
    runner_.WriteKv(copy.group, copy.to, KvBytes(copy.from, copy.group));
    copied_in_.push_back(std::move(copy.from));
  }
  CopyOut(commands.offers);
  for (StoreCommands::Find& find : commands.finds) stores_[find.store]->Find(std::move(find.find));
  EndCopies();
  for (const uint64_t ticket : commands.stopped) {
    std::erase_if(loads_, [ticket](const auto& each) { return each.load.ticket == ticket; });
  }
  for (StoreCommands::Load& load : commands.loads) loads_.push_back(std::move(load));
  StartLoads();
}

void StoreClient::CopyOut(std::span<const StoreCommands::Offer> offers) {
  KV_CHECK_LE(offers.size(), reserved_.size());
  for (size_t i = 0; i < offers.size(); ++i) {
    const StoreCommands::Offer& offer = offers[i];
    const TimeUs begin = clock_.Now();
    runner_.ReadKv(offer.group, offer.from, KvBytes(reserved_[i], offer.group));
    const auto elapsed_us = static_cast<double>(clock_.Now() - begin);
    copy_credit_us_ -= elapsed_us;
    Average(&copy_us_, elapsed_us);
    copied_out_.emplace_back(stores_[offer.store],
                             StoreOffer{offer.root, offer.run, offer.name, offer.index, offer.group,
                                        offer.used_at, std::move(reserved_[i])});
  }
  reserved_.clear();
}

void StoreClient::DropRoot(const BlockHash& root) {
  for (auto& [store, offer] : copied_out_) {
    if (offer.root == root) store = nullptr;
  }
}

// Starts the loads in their order, each when all its buffers can be had.
void StoreClient::StartLoads() {
  for (; !loads_.empty(); loads_.pop_front()) {
    StoreCommands::Load& next = loads_.front();
    for (const StoreCommands::Load::Block& block : next.blocks) {
      std::optional<BlockBuffer> buffer = buffers_->Take();
      if (!buffer.has_value()) return next.load.blocks.clear();
      next.load.blocks.push_back({block.name, block.group, *std::move(buffer)});
    }
    stores_[next.store]->Load(std::move(next.load));
  }
}

// Gives the stores what the runner has copied out, and frees the buffers of what it has copied in.
// False if it still copies.
bool StoreClient::EndCopies() {
  if (!copying()) return true;
  if (!runner_.KvIsCopied()) return false;
  for (auto& [store, offer] : copied_out_) {
    if (store != nullptr) store->Offer(std::move(offer));
  }
  copied_out_.clear();
  copied_in_.clear();
  return true;
}

std::shared_ptr<StoreSearch> StoreClient::Search(const KvPrompt& prompt, TimeUs now) {
  std::erase_if(searches_, [](const auto& each) { return each.expired(); });
  auto search = std::make_shared<StoreSearch>();
  search->ticket = next_ticket_++;
  search->blocks = static_cast<uint32_t>(prompt.names.size());
  search->deadline = now + kMaxFindUs;
  search->answers.resize(stores_.size());
  searches_.push_back(search);
  for (BlockStore* store : stores_) {
    store->Find({search->ticket,
                 prompt.root,
                 {prompt.names.begin(), prompt.names.end()},
                 layout_.group_count()});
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
      if (now < search.deadline) return std::nullopt;
      continue;
    }
    const uint32_t blocks = StoredPrefixEnd(layout_, *search.answers[i], 0, search.blocks);
    uint64_t& most = result.From(stores_[i]->kind());
    most = std::max<uint64_t>(most, blocks * layout_.block_tokens);
  }
  return result;
}

}  // namespace kvasir
