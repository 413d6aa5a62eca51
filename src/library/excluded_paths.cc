#include "library/excluded_paths.h"

#include <sys/stat.h>

#include <filesystem>

namespace kvasir {

ExcludedPaths::ExcludedPaths(const std::vector<std::string>& paths) {
  for (const std::string& path : paths) paths_.push_back({path, {std::nullopt, path}});
}

ExcludedPaths::Target ExcludedPaths::TargetOf(const std::string& path) {
  struct stat status = {};
  if (::stat(path.c_str(), &status) != 0) return {std::nullopt, path};
  std::error_code ignored;
  return {FileId(status.st_dev, status.st_ino), std::filesystem::canonical(path, ignored)};
}

ExcludedFiles ExcludedPaths::Resolve() {
  constexpr TimeUs kPatienceUs = 1'000'000;
  ExcludedFiles files;
  for (Path& path : paths_) {
    if (path.hanging_call == nullptr || !path.hanging_call->is_stalled()) {
      path.hanging_call = nullptr;
      if (calls_ == nullptr) calls_ = std::make_unique<DiskCalls>(kPatienceUs);
      const auto target = calls_->Ask([given = path.given] { return TargetOf(given); });
      if (target.has_value()) {
        path.target = *target;
      } else {
        path.hanging_call = std::move(calls_);  // The next path gets a new thread.
      }
    }
    if (path.target.id.has_value()) files.ids.insert(*path.target.id);
    files.paths.insert(path.target.path);
  }
  return files;
}

}  // namespace kvasir
