#include "engine/images/known_images.h"

namespace kvasir {

std::optional<KnownImages::Entry> KnownImages::Find(const BlockHash& root, std::string_view id) {
  Key key(root, id);
  const MutexLock lock(mutex_);
  if (const auto found = newer_.find(key); found != newer_.end()) return found->second;
  const auto found = older_.find(key);
  if (found == older_.end()) return std::nullopt;
  Entry entry = found->second;
  Keep(std::move(key), entry);
  return entry;
}

void KnownImages::Add(const BlockHash& root, std::string_view id, Entry entry) {
  const MutexLock lock(mutex_);
  Keep(Key(root, id), std::move(entry));
}

void KnownImages::Keep(Key key, Entry entry) {
  if (newer_.size() == kGenerationFiles) older_ = std::exchange(newer_, {});
  newer_.emplace(std::move(key), std::move(entry));
}

}  // namespace kvasir
