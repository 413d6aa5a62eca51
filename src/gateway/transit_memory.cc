#include "gateway/transit_memory.h"

namespace kvasir {
namespace {

constexpr size_t kTransitReserveBytes = size_t{32} << 20, kMaxSmallBlockBytes = size_t{64} << 10;
constexpr TimeUs kWaitsUs = 200'000;  // Several times the pause between a request's tries.

}  // namespace

StatusOr<std::shared_ptr<TransitMemory>> TransitMemory::Create(size_t bytes) {
  KV_ASSIGN_OR_RETURN(BlockMemory memory, BlockMemory::Create(bytes));
  KV_ASSIGN_OR_RETURN(BlockMemory reserve, BlockMemory::Create(kTransitReserveBytes));
  return std::make_shared<TransitMemory>(std::move(memory), std::move(reserve));
}

std::optional<BlockBuffer> TransitMemory::Take(size_t bytes, TimeUs now) {
  MutexLock lock(mutex_);
  std::erase_if(waits_until_, [&](const auto& each) { return each.second < now; });
  waits_until_.erase(bytes);
  const bool is_next = waits_until_.empty() || bytes < waits_until_.begin()->first;
  std::optional<BlockBuffer> buffer;
  if (bytes <= kMaxSmallBlockBytes) buffer = reserve_.Take(bytes);
  if (!buffer.has_value() && is_next) buffer = memory_.Take(bytes);
  if (buffer.has_value()) return buffer;
  waits_until_[bytes] = now + kWaitsUs;
  ++refusal_count_;
  return std::nullopt;
}

}  // namespace kvasir
