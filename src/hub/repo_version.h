// ModelVersion: one commit's version of a repository's model, and how well it works with this program.
//
// A check opens the files, builds the tokenizer and renders a plain chat. It reads no weights. In the
// hub's cache its result is saved, and holds until the program or one of the files changes.
// Thread: one at a time; several processes may check the same version.
#ifndef KVASIR_HUB_REPO_VERSION_H_
#define KVASIR_HUB_REPO_VERSION_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

class ModelVersion {
 public:
  // From the worst to the best. A model that has no use for a chat template gets kWorks without one.
  enum class Grade : uint8_t { kBroken, kCannotChat, kWorks };
  struct Verdict {
    Grade grade = Grade::kWorks;
    std::string problem = {};
  };

  // `path` is a GGUF file or a hub folder, in a snapshot or in a ModelOutline.
  explicit ModelVersion(std::string path);

  // Equal for commits that have the same files.
  const std::string& content() const { return content_; }

  // This version's problem, if `older` has a better grade. Otherwise it is empty. Fails if this process
  // cannot open one of them for reasons of its own, such as `ulimit -v`.
  StatusOr<std::string> RegressionFrom(ModelVersion& older);

  // Fails as RegressionFrom does.
  StatusOr<bool> IsBroken();

  // Saves a problem that has shown only in the weights, if the version is in the hub's cache and that
  // can be written. It holds for later programs too, because their check would miss it: they would load
  // it in vain once more, and `list` would offer the version that works for removal.
  void NoteBroken(const std::string& problem) const;

 private:
  StatusOr<Verdict> Check();
  std::string VerdictPath() const;  // Empty outside the hub's cache.
  std::optional<Verdict> ReadVerdict() const;
  void WriteVerdict(const std::string& stamp, const Verdict& verdict) const;

  std::string path_;
  std::string content_;
  std::string files_stamp_;  // A fingerprint of the files' dates.
  std::string check_stamp_;  // A fingerprint of those and of the program.
  std::optional<Verdict> verdict_;
};

struct CachedModel {
  std::string path;
  std::string passed_over = {};  // The newest commit that has a worse version, and why; or empty.
  bool is_certain = true;        // False if this process could not compare the versions.
};

// The newest of the versions with the best grade. A single version is not checked.
// REQUIRES: there is a path, and the newest comes first.
CachedModel BestVersionOf(const std::vector<std::string>& paths);

// For the log. `path` is the commit's snapshot, or a file in it.
std::string PassedOverText(const std::string& path, const std::string& problem);

}  // namespace kvasir

#endif  // KVASIR_HUB_REPO_VERSION_H_
