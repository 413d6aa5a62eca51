#include "store/redis/pending_drops.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cerrno>
#include <filesystem>
#include <span>
#include <system_error>

#include "base/unix_time.h"
#include "io/descriptor.h"

namespace kvasir {

PendingDrops::PendingDrops(const std::string& directory, std::string_view address) {
  if (directory.empty()) return;
  const std::string name_start =
      fmt::format("clear-{}-", ToHex(DigestOf(std::as_bytes(std::span(address)))).substr(0, 16));
  path_start_ = directory + "/" + name_start;
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory, error), end; !error && file != end;
       file.increment(error)) {
    const std::string name = file->path().filename();
    if (!name.starts_with("clear-") || name.size() < name_start.size()) continue;
    const std::optional<BlockHash> root = BlockHashFromHex(name.substr(name_start.size()));
    struct stat status {};
    if (!root.has_value() || ::stat(file->path().c_str(), &status) != 0) continue;
    const TimeUs at = status.st_mtim.tv_sec * 1'000'000 + status.st_mtim.tv_nsec / 1000;
    if (name.starts_with(name_start)) {
      orders_[*root] = {*root, ++last_number_, at};
    } else {
      of_others_[*root] = std::max(of_others_[*root], at);
    }
  }
}

Status PendingDrops::Add(const BlockHash& root, const std::optional<BlockHash>& owner,
                         std::optional<TimeUs> at) {
  MutexLock lock(mutex_);
  if (orders_.size() >= kMaxCount && !orders_.contains(root)) {
    return ResourceExhausted("a clear is not kept, because {} wait for the store", kMaxCount);
  }
  Order& order = orders_[root];
  order = {root, ++last_number_, std::max(order.at, at.value_or(UnixTimeUs()))};
  if (owner.has_value()) owners_[root] = *owner;
  if (path_start_.empty()) return OkStatus();
  // Under the lock, so that Confirm cannot come between the order and its file.
  const std::string path = path_start_ + ToHex(root);
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
  if (file.get() >= 0) {
    const timespec time = {order.at / 1'000'000, order.at % 1'000'000 * 1000};
    ::futimens(file.get(), std::array{time, time}.data());
    return OkStatus();
  }
  return Internal("a clear would not survive a restart: {}: {}", path,
                  std::generic_category().message(errno));
}

std::optional<PendingDrops::Order> PendingDrops::First() const {
  MutexLock lock(mutex_);
  if (orders_.empty()) return std::nullopt;
  return orders_.begin()->second;
}

void PendingDrops::Confirm(const Order& order) {
  MutexLock lock(mutex_);
  const auto found = orders_.find(order.root);
  if (found == orders_.end() || found->second.number != order.number) return;
  orders_.erase(found);
  owners_.erase(order.root);
  if (!path_start_.empty()) ::unlink((path_start_ + ToHex(order.root)).c_str());
}

bool PendingDrops::Contains(const BlockHash& root) const {
  MutexLock lock(mutex_);
  return orders_.contains(root);
}

bool PendingDrops::ContainsRootOf(const BlockHash& owner) const {
  MutexLock lock(mutex_);
  return std::any_of(owners_.begin(), owners_.end(),
                     [&](const auto& each) { return each.second == owner; });
}

size_t PendingDrops::count() const {
  MutexLock lock(mutex_);
  return orders_.size();
}

}  // namespace kvasir
