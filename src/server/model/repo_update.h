// Which version of a repository's model a command gets: the hub's newest, or the one in the cache.
//
// The cached one stays if the hub cannot be asked, or if its version cannot be downloaded or works
// less well (hub/repo_version.h). A commit that is passed over is not remembered as the branch's.
// A name with a commit has only one version, which is therefore never replaced. Thread: any.
#ifndef KVASIR_SERVER_MODEL_REPO_UPDATE_H_
#define KVASIR_SERVER_MODEL_REPO_UPDATE_H_

#include <string>

#include "base/status.h"
#include "hub/model_outline.h"
#include "hub/repo_model.h"
#include "io/fetch.h"
#include "server/model/model_path.h"

namespace kvasir {

// Returns a GGUF file or a folder. The log says why if that is not the newest version.
StatusOr<ModelPath> PullRepo(const RepoName& name, const PullOptions& options, bool quiet,
                             Companions with);
// The same for the adapter in one folder of a repository.
StatusOr<std::string> PullSubfolder(const RepoFile& folder, const PullOptions& options, bool quiet);

struct ChosenVersion {
  ModelPath model;
  std::string why_cached = {};  // Empty if it is the newest version that is known.
};
// What PullRepo would return. Files with weights that it would download are in `outline`.
StatusOr<ChosenVersion> OutlineRepoVersion(const RepoName& name, const PullOptions& options,
                                           Companions with, ModelOutline& outline);

// Does nothing if `why` is empty.
void LogWhyCached(const std::string& name, const std::string& why);
// A `why` for the version at `path`. It blames the commit only if `failure` does.
std::string WhyNotTaken(const std::string& path, const Status& failure);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_REPO_UPDATE_H_
