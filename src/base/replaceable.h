// Replaceable: a handle of a value, such as a password, that one thread replaces while others use it.
//
// Copies of the handle share the value.
// Thread: any.
#ifndef KVASIR_BASE_REPLACEABLE_H_
#define KVASIR_BASE_REPLACEABLE_H_

#include <atomic>
#include <cstdint>
#include <memory>
#include <utility>

#include "base/mutex.h"

namespace kvasir {

template <typename Value>
class Replaceable {
 public:
  Value get() const {
    MutexLock lock(shared_->mutex);
    return shared_->value;
  }
  void Set(Value value) const {
    MutexLock lock(shared_->mutex);
    shared_->value = std::move(value);
    ++shared_->version;
  }
  // Grows with each Set.
  uint64_t version() const { return shared_->version.load(); }

 private:
  struct Shared {
    Mutex mutex;
    Value value KV_GUARDED_BY(mutex){};
    std::atomic<uint64_t> version{0};
  };
  std::shared_ptr<Shared> shared_ = std::make_shared<Shared>();
};

}  // namespace kvasir

#endif  // KVASIR_BASE_REPLACEABLE_H_
