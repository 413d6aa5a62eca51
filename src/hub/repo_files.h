// RepoFiles: the files of one revision of a repository, kept in the cache of huggingface_hub.
//
// Both programs use what the other has downloaded. The folder CACHE/models--OWNER--REPO has:
//   blobs/HASH              a file's content; HASH.origin beside it says that Kvasir fetched it
//   snapshots/COMMIT/PATH   a symbolic link to the content
//   refs/REVISION           the commit of a branch or tag
//   kvasir/REVISION.commits its earlier commits, whose snapshots may have files that the newest lacks
//   kvasir/REVISION.type    the type that the name without one has meant so far
//   kvasir-checks/HASH      how well one version of a model works (repo_version.h)
// Several processes may download at once, and may be killed at any time. Thread: one at a time.
#ifndef KVASIR_HUB_REPO_FILES_H_
#define KVASIR_HUB_REPO_FILES_H_

#include <cstdint>
#include <functional>
#include <map>
#include <string>
#include <vector>

#include "base/status.h"
#include "hub/repo_name.h"
#include "io/fetch.h"

namespace kvasir {

class ModelOutline;

class RepoFiles {
 public:
  // Fetch, or a function that also shows its progress.
  using Downloader = std::function<StatusOr<FetchResult>(const FetchOptions&)>;

  struct File {
    std::string hash;  // SHA-256, or Git's SHA-1. Empty if the hub was not asked, or hides it.
    uint64_t bytes = 0;
  };

  // Asks the hub which files there are. `options` has the hub, and says how to download.
  // Fails like AskHub. Files whose names could leave their folder are left out.
  static StatusOr<RepoFiles> AtHub(const RepoName& name, const FetchOptions& options,
                                   Downloader download);
  // The revision's snapshots in the cache, the newest first. Does not use the network.
  static std::vector<RepoFiles> InCache(const RepoName& name, const std::string& cache);
  // The branches and tags in the cache, and the commits that InCache finds under none of them.
  static std::vector<std::string> CachedRevisions(const std::string& repo,
                                                  const std::string& cache);

  const std::map<std::string, File>& files() const { return files_; }  // By path.
  bool has_encoder_gguf() const { return has_encoder_gguf_; }  // False if the hub was not asked.
  std::string folder() const { return root_ + "/snapshots/" + commit_; }
  // True for a snapshot that no branch is known to have had. InCache lists those last, for main.
  bool is_unnamed() const { return is_unnamed_; }

  // Later downloads get the retries and the timeout of `options`.
  void SetPatience(const FetchOptions& options) {
    options_.retries = options.retries;
    options_.idle_timeout = options.idle_timeout;
  }

  // Downloads the file unless it is there, and returns its path, which is in folder().
  StatusOr<std::string> Get(const std::string& path) const;

  // Get, if that needs no download. Otherwise adds the header to `outline`, and returns its path there.
  StatusOr<std::string> GetHeader(const std::string& path, ModelOutline& outline) const;
  // Adds to `outline` the files that are in folder(), and the headers of those `weights` that are not kept.
  Status Outline(const std::vector<std::string>& weights, ModelOutline& outline) const;

  // Lets InCache find this commit. Call it last, so that an unfinished download hides no earlier one.
  Status Remember() const;
  // Whether Get needs no download.
  bool IsKept(const std::string& path) const;

  std::string UsualType() const;  // Empty if none was set.
  void SetUsualType(const std::string& type) const;

 private:
  RepoFiles(const RepoName& name, const std::string& cache);
  std::vector<std::string> CachedCommits() const;
  std::string NotePath(const char* ending) const;
  Status AddPage(const std::string& text);
  std::string UrlOf(const std::string& path) const;

  RepoName name_;
  std::string root_;
  std::string commit_;
  std::map<std::string, File> files_;
  bool has_encoder_gguf_ = false;
  bool is_unnamed_ = false;
  FetchOptions options_;
  Downloader download_;  // Empty for InCache.
};

// "models--OWNER--REPO" for "OWNER/REPO", and the other way round. Empty if there is no such name.
std::string CacheFolderOfRepo(const std::string& repo);
std::string RepoOfCacheFolder(const std::string& folder);

bool IsCommit(std::string_view revision);
// The commit of a snapshot, or of a file in one. Empty for other paths.
std::string CommitInPath(const std::string& path);

// Gives the file this content in one step, unless it has it.
Status KeepText(const std::string& path, const std::string& text);

}  // namespace kvasir

#endif  // KVASIR_HUB_REPO_FILES_H_
