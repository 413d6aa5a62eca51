// ResponseShelf: the records of stored responses (api/protocols/responses/history.h), by root and id.
//
// They are values in the engine's stores (engine/stores/stored_values.h), and the most recently used
// ones are in memory too. Without a store, that memory is their only place.
// Thread: any. A function that takes a call runs on that call's strand, and so does its `then`.
#ifndef KVASIR_API_STORED_RESPONSE_SHELF_H_
#define KVASIR_API_STORED_RESPONSE_SHELF_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "engine/stores/stored_values.h"

namespace kvasir {

struct ApiCall;

// REQUIRES: IsResponseId(id).
ValueKey KeyOfResponse(const BlockHash& root, std::string_view id);

class ResponseShelf {
 public:
  static constexpr size_t kMemoryBytes = size_t{64} << 20;

  // `then` runs when a store has the record, so that another server finds it, or when that has failed.
  void Put(const ApiCall& call, const ValueKey& key, std::string record,
           std::function<void()> then);
  // `then` gets the record or null, never from inside this call. With `confirm`, a copy in memory
  // counts only if the stores agree or cannot answer: another server may have deleted the response.
  void Get(const ApiCall& call, const ValueKey& key, bool confirm, TimeUs patience_us,
           std::function<void(StoredValue)> then);
  Status Remove(const ApiCall& call, const ValueKey& key, size_t bytes);
  // While the result lives, a response may still be put, so a draining server keeps its engine open.
  std::shared_ptr<const void> Announce() const { return announced_; }
  bool awaits_responses() const { return announced_.use_count() > 1; }
  // Forgets the copies in memory. The stores drop theirs with the root's KV.
  void Clear(const BlockHash& root) KV_EXCLUDES(mutex_);

 private:
  using Name = std::pair<BlockHash, BlockHash>;  // Root and name.
  struct Copy {
    Name name;
    StoredValue record;  // Null: it was deleted, which a store may not know yet.
    bool is_stored = false;

    size_t bytes() const { return 256 + (record == nullptr ? 0 : record->size()); }
  };

  std::optional<Copy> Use(const Name& name) KV_EXCLUDES(mutex_);
  void Keep(Copy copy) KV_REQUIRES(mutex_);
  void Forget(const Name& name) KV_REQUIRES(mutex_);
  uint64_t erasures() KV_EXCLUDES(mutex_);

  const std::shared_ptr<const void> announced_ = std::make_shared<char>();
  Mutex mutex_;
  std::list<Copy> by_use_ KV_GUARDED_BY(mutex_);  // The least recently used first.
  std::map<Name, std::list<Copy>::iterator> copies_ KV_GUARDED_BY(mutex_);
  size_t bytes_ KV_GUARDED_BY(mutex_) = 0;
  // Counts Remove and Clear, so that a load that began before one of them leaves no copy.
  uint64_t erasures_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_API_STORED_RESPONSE_SHELF_H_
