#include "engine/images/known_images.h"

namespace kvasir {

std::optional<KnownImages::Entry> KnownImages::Find(const BlockHash& root, std::string_view id) {
  const MutexLock lock(mutex_);
  const Entry* entry = files_.Find({root, std::string(id)});
  return entry != nullptr ? std::optional(*entry) : std::nullopt;
}

void KnownImages::Add(const BlockHash& root, std::string_view id, Entry entry) {
  const MutexLock lock(mutex_);
  files_.Put({root, std::string(id)}, std::move(entry));
}

}  // namespace kvasir
