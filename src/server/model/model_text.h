// What the text of a MODEL argument means, as far as this machine can tell. Thread: any.
#ifndef KVASIR_SERVER_MODEL_MODEL_TEXT_H_
#define KVASIR_SERVER_MODEL_MODEL_TEXT_H_

#include <optional>
#include <string>
#include <utility>

#include "base/status.h"
#include "catalog/catalog.h"
#include "hub/repo_name.h"
#include "server/model/model_path.h"

namespace kvasir {

bool PathExists(const std::string& path);  // Also true for a link that leads nowhere.
bool IsFolder(const std::string& path);

// Without the query of a URL, which may have a secret.
std::string ShownName(const std::string& typed);
// Turns the address of a page at Hugging Face into the name of its repository or file. Other text,
// and the address of a download, stay as they are.
std::string WithoutHubPage(const std::string& typed);
// The name of a model's repacked weights, as `kvasir list` shows it, means that model.
std::string WithoutRepacked(const std::string& typed);

// Takes FOLDER:TYPE and OWNER/REPO:TYPE apart. Other text has an empty type.
std::pair<std::string, std::string> SplitType(const std::string& typed);
// The type that a hub folder is quantized to if its name has none.
std::string TypeFor(WithoutType without_type, const std::string& folder);

// The file of hf:OWNER/REPO[@REVISION]/FILE, if huggingface_hub has downloaded all of it.
std::optional<std::string> FileInHubCache(const std::string& url);
// As ResolveToRun.
std::optional<LocalModel> FindInCatalog(const std::string& typed, const std::string& models_dir,
                                        WithoutType without_type);

// Puts `typed`, which is the text of `name`, in front of an error.
Status WithNameAtHub(const Status& status, const RepoName& name, const std::string& typed);
// "; did you mean NAME?" for a model on this machine, or empty.
std::string SuggestionFor(const std::string& typed, const std::string& models_dir);
// Appends that to an error which may be due to a mistyped name.
Status WithSuggestion(const Status& status, const std::string& typed,
                      const std::string& models_dir);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_MODEL_TEXT_H_
