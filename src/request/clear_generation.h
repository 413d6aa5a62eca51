// ClearGeneration: the time from one clear of a cache root to the next. A request notes its root's
// generation when it arrives, and saves nothing once that has ended.
//
// ClearGenerations has the current generation of each root with work in progress.
// Thread: any.
#ifndef KVASIR_REQUEST_CLEAR_GENERATION_H_
#define KVASIR_REQUEST_CLEAR_GENERATION_H_

#include <atomic>
#include <cstddef>
#include <memory>
#include <unordered_map>

#include "base/mutex.h"
#include "kv/block_hash.h"

namespace kvasir {

class ClearGeneration {
 public:
  bool is_noted() const { return has_ended_ != nullptr; }
  bool has_ended() const {
    return (is_noted() && has_ended_->load()) ||
           (other_has_ended_ != nullptr && other_has_ended_->load());
  }
  // For a request with blocks under two roots: it ends with the first of the two.
  ClearGeneration With(const ClearGeneration& other) const {
    ClearGeneration both = *this;
    both.other_has_ended_ = other.has_ended_;
    return both;
  }
  friend bool operator==(const ClearGeneration&, const ClearGeneration&) = default;

 private:
  friend class ClearGenerations;
  std::shared_ptr<std::atomic<bool>> has_ended_;
  std::shared_ptr<std::atomic<bool>> other_has_ended_;
};

class ClearGenerations {
 public:
  ClearGeneration Note(const BlockHash& root) KV_EXCLUDES(mutex_);
  // The root is cleared. The next Note begins a new generation.
  void End(const BlockHash& root) KV_EXCLUDES(mutex_);

 private:
  Mutex mutex_;
  std::unordered_map<BlockHash, std::weak_ptr<std::atomic<bool>>, HashOfName> roots_
      KV_GUARDED_BY(mutex_);
  size_t swept_count_ KV_GUARDED_BY(mutex_) = 0;  // The roots that the last sweep has left.
};

}  // namespace kvasir

#endif  // KVASIR_REQUEST_CLEAR_GENERATION_H_
