#include "store/redis/pending_drops.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <filesystem>
#include <span>
#include <system_error>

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
    if (!name.starts_with(name_start)) continue;
    const std::optional<BlockHash> root = BlockHashFromHex(name.substr(name_start.size()));
    if (root.has_value()) numbers_[*root] = ++last_number_;
  }
}

Status PendingDrops::Add(const BlockHash& root, const std::optional<BlockHash>& owner) {
  MutexLock lock(mutex_);
  if (numbers_.size() >= kMaxCount && !numbers_.contains(root)) {
    return ResourceExhausted("a clear is not kept, because {} wait for the store", kMaxCount);
  }
  numbers_[root] = ++last_number_;
  if (owner.has_value()) owners_[root] = *owner;
  if (path_start_.empty()) return OkStatus();
  // Under the lock, so that Confirm cannot come between the order and its file.
  const std::string path = path_start_ + ToHex(root);
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
  if (file.get() >= 0) return OkStatus();
  return Internal("a clear would not survive a restart: {}: {}", path,
                  std::generic_category().message(errno));
}

std::optional<PendingDrops::Order> PendingDrops::First() const {
  MutexLock lock(mutex_);
  if (numbers_.empty()) return std::nullopt;
  return Order{numbers_.begin()->first, numbers_.begin()->second};
}

void PendingDrops::Confirm(const Order& order) {
  MutexLock lock(mutex_);
  const auto found = numbers_.find(order.root);
  if (found == numbers_.end() || found->second != order.number) return;
  numbers_.erase(found);
  owners_.erase(order.root);
  if (!path_start_.empty()) ::unlink((path_start_ + ToHex(order.root)).c_str());
}

bool PendingDrops::Contains(const BlockHash& root) const {
  MutexLock lock(mutex_);
  return numbers_.contains(root);
}

bool PendingDrops::ContainsRootOf(const BlockHash& owner) const {
  MutexLock lock(mutex_);
  return std::any_of(owners_.begin(), owners_.end(),
                     [&](const auto& each) { return each.second == owner; });
}

size_t PendingDrops::count() const {
  MutexLock lock(mutex_);
  return numbers_.size();
}

}  // namespace kvasir
