// KnownImages: the sizes of recent image files and the names of their units, so that a history is not
// decoded again with every request. Each root has its own entries: the speed of a reply must not tell
// what others have sent.
// Thread: any.
#ifndef KVASIR_ENGINE_IMAGES_KNOWN_IMAGES_H_
#define KVASIR_ENGINE_IMAGES_KNOWN_IMAGES_H_

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/lru_cache.h"
#include "base/mutex.h"
#include "image/image.h"
#include "kv/block_hash.h"

namespace kvasir {

class KnownImages {
 public:
  static constexpr size_t kMaxFiles = 4096;

  struct Entry {
    ImageSize size;
    std::vector<BlockHash> unit_names;
  };

  // `id` is as in ChatImages.
  std::optional<Entry> Find(const BlockHash& root, std::string_view id) KV_EXCLUDES(mutex_);
  void Add(const BlockHash& root, std::string_view id, Entry entry) KV_EXCLUDES(mutex_);

 private:
  Mutex mutex_;
  LruCache<std::pair<BlockHash, std::string>, Entry> files_ KV_GUARDED_BY(mutex_){kMaxFiles};
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_IMAGES_KNOWN_IMAGES_H_
