// RecentChats: the outlines of the latest conversations, which explain why reuse was lost.
//
// Invariant: a request is compared only with requests of the same root, so a client learns nothing
//            about chats whose KV it could not reuse.
// Thread:    any.
#ifndef KVASIR_API_RECENT_CHATS_H_
#define KVASIR_API_RECENT_CHATS_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>

#include "api/chat_outline.h"
#include "base/lru_cache.h"
#include "base/mutex.h"
#include "kv/block_hash.h"
#include "protocol/reuse_loss.h"

namespace kvasir {

class RecentChats {
 public:
  static constexpr size_t kMaxChats = 64;
  static constexpr size_t kMaxBytes = 8 << 20;

  // Compares a request with the earlier one from which it stems, and keeps it for later ones.
  ChatComparison Add(const BlockHash& root, ChatOutline outline) KV_EXCLUDES(mutex_);

 private:
  struct Chat {
    BlockHash root;
    std::shared_ptr<const ChatOutline> outline;
    std::shared_ptr<const std::atomic<bool>> is_computed;
    uint32_t computed_tokens;  // By earlier requests.
  };

  // nullptr if no chat has any of the request's text.
  static const ChatOutline* FindNearest(const ChatOutline& outline, std::span<const Chat> earlier);

  Mutex mutex_;
  LruCache<const ChatOutline*, Chat> chats_ KV_GUARDED_BY(mutex_){kMaxChats, kMaxBytes};
};

}  // namespace kvasir

#endif  // KVASIR_API_RECENT_CHATS_H_
