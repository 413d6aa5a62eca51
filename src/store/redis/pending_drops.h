// PendingDrops: the roots that a store on another machine must drop, until it has confirmed them.
//
// With a directory the orders survive a restart of this process. Each is an empty file there:
//
//   DIRECTORY/clear-<store>-<root>
//
// <store> is 16 digits of the SHA-256 of the store's address, and <root> is as the store sees it.
// The file's modification time is that of the clear.
// Thread: any.
#ifndef KVASIR_STORE_REDIS_PENDING_DROPS_H_
#define KVASIR_STORE_REDIS_PENDING_DROPS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "kv/block_hash.h"

namespace kvasir {

class PendingDrops {
 public:
  static constexpr size_t kMaxCount = 65536;

  struct Order {
    BlockHash root;
    uint64_t number = 0;  // Tells it from a later order for the same root.
    TimeUs at = 0;        // When the client asked for it, in Unix time.
  };

  // Reads the orders that earlier processes have left. `directory` may be empty.
  PendingDrops(const std::string& directory, std::string_view address);

  // kResourceExhausted: there are kMaxCount orders, and this one is not kept. Other errors: it is
  // kept, but not in a file. `owner` is the dropped root that has led to this one, if any.
  Status Add(const BlockHash& root, const std::optional<BlockHash>& owner = std::nullopt,
             std::optional<TimeUs> at = std::nullopt);
  std::optional<Order> First() const;
  // Removes the order, unless its root was added again since.
  void Confirm(const Order& order);

  bool Contains(const BlockHash& root) const;
  bool ContainsRootOf(const BlockHash& owner) const;
  size_t count() const;
  // When the roots were dropped that other stores had not confirmed at the start.
  const std::map<BlockHash, TimeUs>& of_others() const { return of_others_; }

 private:
  std::string path_start_;  // A file's path without the root; empty: there are no files.
  std::map<BlockHash, TimeUs> of_others_;

  mutable Mutex mutex_;
  std::map<BlockHash, Order> orders_ KV_GUARDED_BY(mutex_);      // By root.
  std::map<BlockHash, BlockHash> owners_ KV_GUARDED_BY(mutex_);  // By root.
  uint64_t last_number_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_PENDING_DROPS_H_
