#include "kv/budget.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxShrunkBlocks = 4096;  // In one KvShrink.

}  // namespace

KvBudget::KvBudget(std::span<const Pool> pools, uint64_t shared_bytes)
    : shared_(shared_bytes != 0), total_bytes_(shared_bytes) {
  for (const Pool& each : pools) {
    pools_.emplace_back(each.block_count);
    block_bytes_.push_back(each.block_bytes);
    if (!shared_) total_bytes_ += each.block_count * each.block_bytes;
  }
  limit_bytes_ = total_bytes_;
  moves_.reserve(kMaxShrunkBlocks);
}

uint64_t KvBudget::used_bytes() const {
  uint64_t bytes = 0;
  for (size_t i = 0; i < pools_.size(); ++i) bytes += pools_[i].used_count() * block_bytes_[i];
  return bytes;
}

uint64_t KvBudget::resident_bytes() const {
  uint64_t bytes = 0;
  for (size_t i = 0; i < pools_.size(); ++i) bytes += pools_[i].resident_count() * block_bytes_[i];
  return bytes;
}

uint32_t KvBudget::free_count(uint32_t index) const {
  const uint32_t numbers = pools_[index].free_count();
  if (block_bytes_[index] == 0 || (!shared_ && limit_bytes_ == total_bytes_)) return numbers;
  const uint64_t bytes = limit_bytes_ - std::min(limit_bytes_, used_bytes());
  return static_cast<uint32_t>(std::min<uint64_t>(numbers, bytes / block_bytes_[index]));
}

std::optional<KvShrink> KvBudget::Shrink() {
  const uint64_t resident = resident_bytes();
  const uint64_t excess = releases_ ? resident : resident - std::min(resident, limit_bytes_);
  const auto idle_bytes = [&](uint32_t i) {
    return (pools_[i].resident_count() - pools_[i].used_count()) * block_bytes_[i];
  };
  uint32_t idlest = 0;
  for (uint32_t i = 1; i < pools_.size(); ++i) {
    if (idle_bytes(i) > idle_bytes(idlest)) idlest = i;
  }
  const uint64_t bytes = std::min(excess, idle_bytes(idlest));
  if (bytes == 0) {
    releases_ = false;
    return std::nullopt;
  }
  const auto count = static_cast<uint32_t>(
      std::min<uint64_t>((bytes - 1) / block_bytes_[idlest] + 1, kMaxShrunkBlocks));
  moves_.clear();
  pools_[idlest].Shrink(count, &moves_);
  const uint32_t kept = pools_[idlest].resident_count();
  return KvShrink{idlest, moves_, kept, kept + count};
}

}  // namespace kvasir
