// ExcludedPaths: finds out which files a library must leave out, such as key files.
//
// They may lie on other disks. A path that hangs costs one second, once, and keeps its last result.
// Thread: one at a time.
#ifndef KVASIR_LIBRARY_EXCLUDED_PATHS_H_
#define KVASIR_LIBRARY_EXCLUDED_PATHS_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "io/disk_calls.h"

namespace kvasir {

using FileId = std::pair<uint64_t, uint64_t>;  // Its device and its inode.

struct ExcludedFiles {
  std::set<FileId> ids;
  std::set<std::string> paths;  // Canonical. An editor may replace a file during a listing.
};

class ExcludedPaths {
 public:
  explicit ExcludedPaths(const std::vector<std::string>& paths);

  ExcludedFiles Resolve();

 private:
  struct Target {
    std::optional<FileId> id;
    std::string path;
  };
  struct Path {
    std::string given;
    Target target;
    std::unique_ptr<DiskCalls> hanging_call = nullptr;
  };

  static Target TargetOf(const std::string& path);

  std::vector<Path> paths_;
  std::unique_ptr<DiskCalls> calls_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_EXCLUDED_PATHS_H_
