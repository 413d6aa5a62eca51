// The versions that stand in for the newest one of a repository's model.
//
// There is one rule. If the newest version cannot be converted or loaded, for whatever reason, a command
// gets the newest earlier one that needs no download and no conversion. Only weights that are not numbers
// are remembered, so after any other failure the next start tries the newest version again.
// A name with a commit has no earlier version. Thread: any.
#ifndef KVASIR_SERVER_MODEL_EARLIER_VERSIONS_H_
#define KVASIR_SERVER_MODEL_EARLIER_VERSIONS_H_

#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "hub/model_source.h"
#include "hub/repo_name.h"
#include "io/fetch.h"
#include "server/model/model_path.h"

namespace kvasir {

// The type that `name` asks of the file or folder `source`. Empty for a file that is used as it is.
std::string TypeOfName(const RepoName& name, WithoutType without_type, const std::string& source);

// What runs for the file or folder `source` in `type`. nullopt if it has yet to be converted.
// `repo` is as for QuantizedCopy.
std::optional<ModelPath> ReadyInType(ModelPath source, const std::string& repo,
                                     const std::string& type, const std::string& models_folder);

// ModelPath::earlier for `newest`, which is the file or folder that PullRepo has chosen.
std::vector<ModelPath> EarlierVersionsOf(const std::string& newest, const RepoName& name,
                                         const FetchOptions& options, WithoutType without_type);

// Those of `earlier` that may stand in after `failure`. It may read a whole copy to verify it.
std::vector<ModelPath> StandInsAfter(const Status& failure, std::vector<ModelPath> earlier,
                                     const std::string& models_folder);

// The file or folder that `model` is, or is a copy of.
std::string SourceOfModel(const ModelPath& model);

// `newest` is the result of converting `source`. Returns it with its `earlier` versions. If it is an
// error, one of them takes its place if possible, and the log says so about the model called `name`.
StatusOr<ModelPath> NewestOrEarlier(StatusOr<ModelPath> newest, std::vector<ModelPath> earlier,
                                    const std::string& source, const std::string& name,
                                    const std::string& models_folder);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_EARLIER_VERSIONS_H_
