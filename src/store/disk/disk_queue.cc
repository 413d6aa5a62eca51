#include "store/disk/disk_queue.h"

#include <algorithm>
#include <cstdint>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kMaxWriters = 2;  // The other threads are left for loads.
constexpr size_t kMaxWaitingUses = 256;

}  // namespace

void DiskQueue::Add(StoreFind find) {
  // A disk that hangs must not fill the memory with uses to remember.
  if (find.ticket == 0 && finds_.size() >= kMaxWaitingUses) return;
  finds_.push_back(std::move(find));
}

void DiskQueue::Add(Search search) {
  std::erase_if(searches_, [](const Search& each) { return each.awaited.expired(); });
  searches_.push_back(std::move(search));
}

void DiskQueue::Add(StoreLoad load) {
  load.loaded = static_cast<uint32_t>(load.blocks.size());  // Until a block fails.
  readings_.push_back(std::make_shared<Reading>(Reading{std::move(load)}));
}

void DiskQueue::Add(StoreOffer offer) { offers_.push_back(std::move(offer)); }

std::optional<DiskQueue::Job> DiskQueue::Next() {
  std::optional<Job> job;
  if (!erases_.empty()) {
    job = std::move(erases_.front());
    erases_.pop_front();
  } else if (!searches_.empty() && !is_searching_) {
    is_searching_ = true;
    job = std::exchange(searches_, {});
  } else if (!finds_.empty()) {
    job = std::move(finds_.front());
    finds_.pop_front();
  } else if (!readings_.empty()) {
    Reading& reading = *readings_.front();
    job = BlockRead{readings_.front(), reading.started, reading.started < reading.load.loaded};
    if (++reading.started >= reading.load.blocks.size()) readings_.pop_front();
  } else if (!offers_.empty() && writes_allowed_ && writings_.size() < kMaxWriters) {
    job = writings_.emplace_back(std::make_shared<Writing>(Writing{std::move(offers_.front())}));
    offers_.pop_front();
  }
  return job;
}

std::optional<StoreLoad> DiskQueue::EndRead(const BlockRead& job, bool read) {
  StoreLoad& load = job.reading->load;
  if (!read) load.loaded = std::min(load.loaded, static_cast<uint32_t>(job.block));
  if (++job.reading->ended < load.blocks.size()) return std::nullopt;
  return std::move(load);
}

bool DiskQueue::EndWrite(const std::shared_ptr<Writing>& writing) {
  std::erase(writings_, writing);
  return writing->dropped;
}

void DiskQueue::DropRoot(const BlockHash& root) {
  std::erase_if(offers_, [&](const StoreOffer& offer) { return offer.root == root; });
  for (const auto& writing : writings_) writing->dropped |= writing->offer.root == root;
}

bool DiskQueue::Cancel(const BlockHash& name) {
  std::erase_if(offers_, [&](const StoreOffer& offer) { return offer.name == name; });
  return std::ranges::any_of(writings_,
                             [&](const auto& writing) { return writing->offer.name == name; });
}

}  // namespace kvasir
