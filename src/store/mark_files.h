// MarkFiles: facts about roots that must survive a restart. Each is an empty file, which needs no room:
//
//   DIRECTORY/<kind>-<store>-<root>
//
// <store> is 16 digits of the SHA-256 of the store's address, and <root> is as the store sees it.
// The file's modification time is the mark's time. Several processes may share the directory.
// Thread: any.
#ifndef KVASIR_STORE_MARK_FILES_H_
#define KVASIR_STORE_MARK_FILES_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "kv/block_hash.h"

namespace kvasir {

inline constexpr std::string_view kClearMarks = "clear";  // The kind of pending clears.

class MarkFiles {
 public:
  struct Mark {
    BlockHash root;
    TimeUs time = 0;      // Unix time.
    bool is_own = false;  // Otherwise it is for another store.
  };

  // With an empty `directory`, nothing is kept. A missing one is created for the first mark.
  MarkFiles(std::string directory, std::string_view kind, std::string_view address);

  // The marks of this kind, for all stores.
  std::vector<Mark> List() const;
  Status Put(const BlockHash& root, TimeUs time) const;
  // Keeps a mark that another process has given a later time.
  void Remove(const BlockHash& root, TimeUs time) const;
  // Removes the marks of this kind up to that time, for all stores.
  void RemoveAllUntil(TimeUs time) const;

 private:
  std::string PathOf(const BlockHash& root) const;
  std::optional<BlockHash> RootOfName(const std::string& name) const;  // For any store.

  const std::string directory_;
  const std::string kind_start_;
  const std::string name_start_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_MARK_FILES_H_
