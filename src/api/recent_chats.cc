#include "api/recent_chats.h"

#include <algorithm>
#include <utility>
#include <vector>

namespace kvasir {

// In a group chat, another agent's newer copy of the conversation has the most similar text. So a request
// that continues a chat is compared only with that chat and its continuations. Those must count too:
// a chat whose answer was edited still continues an earlier request for its first question.
const ChatOutline* RecentChats::FindNearest(const ChatOutline& outline,
                                            std::span<const Chat> earlier) {
  const ChatOutline* continued = nullptr;  // The longest one.
  for (const Chat& other : earlier) {
    const bool is_longer = continued == nullptr || other.outline->Continues(*continued);
    if (is_longer && outline.Continues(*other.outline)) continued = other.outline.get();
  }
  const ChatOutline* nearest = continued;
  uint32_t most_tokens = continued != nullptr ? outline.SimilarTokens(*continued) : 0;
  for (const Chat& other : earlier) {
    if (continued != nullptr && !other.outline->Continues(*continued)) continue;
    const uint32_t tokens = outline.SimilarTokens(*other.outline);
    if (tokens <= most_tokens) continue;
    most_tokens = tokens;
    nearest = other.outline.get();
  }
  return nearest;
}

ChatComparison RecentChats::Add(const BlockHash& root, ChatOutline outline) {
  // The comparison takes time in proportion to the request, so it runs without the lock.
  std::vector<Chat> earlier;
  {
    const MutexLock lock(mutex_);
    for (const auto& chat : chats_.entries()) {
      if (chat.value.root == root) earlier.push_back(chat.value);
    }
  }
  const ChatOutline* const nearest = FindNearest(outline, earlier);
  ChatComparison comparison = nearest != nullptr ? outline.CompareWith(*nearest) : ChatComparison{};
  // Any chat may have computed the prefix, not only the nearest. Missing it is no fault of the prompt.
  for (const Chat& other : earlier) {
    const uint32_t computed = *other.is_computed ? UINT32_MAX : other.computed_tokens;
    const uint32_t shared = std::min(outline.SameTokens(*other.outline), computed);
    comparison.computed_tokens = std::max(comparison.computed_tokens, shared);
  }
  comparison.same_tokens = std::max(comparison.same_tokens, comparison.computed_tokens);
  comparison.is_computed = std::make_shared<std::atomic<bool>>(false);
  if (outline.bytes() > kMaxBytes) return comparison;
  // A turn takes the place of the one before, so that a busy conversation leaves room for others.
  const ChatOutline* replaced =
      nearest != nullptr && outline.Continues(*nearest) ? nearest : nullptr;
  const auto kept = std::make_shared<const ChatOutline>(std::move(outline));

  const MutexLock lock(mutex_);
  chats_.Erase(replaced);
  chats_.Put(kept.get(), {root, kept, comparison.is_computed, comparison.computed_tokens},
             kept->bytes());
  return comparison;
}

}  // namespace kvasir
