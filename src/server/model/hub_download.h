// Downloads for a command, which show their progress on standard error and stop at Ctrl-C: files by
// their URLs, a repository's list of files, and a model's companions. Thread: any.
#ifndef KVASIR_SERVER_MODEL_HUB_DOWNLOAD_H_
#define KVASIR_SERVER_MODEL_HUB_DOWNLOAD_H_

#include <chrono>
#include <string>

#include "base/status.h"
#include "hub/model_outline.h"
#include "hub/repo_model.h"
#include "io/fetch.h"
#include "server/model/model_path.h"

namespace kvasir {

// How long the hub may be silent before a model that is in the cache is used without asking.
inline constexpr std::chrono::milliseconds kHubPatience{10'000};

// Downloads the file at `options.url`, with its other parts as PullModel says, and returns its path.
StatusOr<std::string> PullUrl(FetchOptions options, bool quiet);

bool IsHubDown(const Status& status);
// For a caller that can do without the hub's answer.
FetchOptions Impatient(FetchOptions options);

// Once the hub has let this process wait in vain, impatient callers leave it alone for a while.
StatusOr<RepoFiles> AskForFiles(const RepoName& name, FetchOptions options, bool quiet);

// In these two, only Ctrl-C is an error. With an `outline`, they download only headers.

// `file` is the model's name in the repository.
Status GetCompanions(const RepoFiles& repo, const std::string& file, Companions with,
                     ModelPath* model, ModelOutline* outline = nullptr);
// For a model that was downloaded as a single file. It is never updated, so neither are these.
Status AddCompanionsOfFile(const RepoFile& file, bool may_download, Companions with,
                           ModelPath* model, ModelOutline* outline = nullptr);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_HUB_DOWNLOAD_H_
