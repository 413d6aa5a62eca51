// The MODEL argument of most commands: a file, a hub folder, the name of a repository, or a URL.
// What is not on this machine yet is downloaded, and a folder is quantized if a type follows it.
#ifndef KVASIR_SERVER_MODEL_MODEL_PATH_H_
#define KVASIR_SERVER_MODEL_MODEL_PATH_H_

#include <cstdint>
#include <string>

#include "base/status.h"
#include "hub/model_source.h"
#include "hub/repo_name.h"
#include "io/fetch.h"
#include "server/model/speculation_flag.h"

namespace kvasir {

// What a repository of safetensors gives if its name has no type.
enum class WithoutType : uint8_t { kQuantized, kFast, kOriginal };

// The files of a repository to fetch with its model. If that fails, the log says so.
struct Companions {
  bool encoder = false;
  bool head = false;
};

struct PullOptions : FetchOptions {
  // Whether the update of a cached model gets the retries. Only `kvasir pull` has the time for them.
  bool awaits_update = false;
};

// Replaces model->path by that of a file or folder on this machine. Shows progress on standard error.
// kCancelled: the user pressed Ctrl-C, which is caught from here on.
Status FetchModel(ModelPath* model, const std::string& models_dir,
                  WithoutType without_type = WithoutType::kQuantized, Companions with = {});

// FetchModel for a model that is to be loaded. One that Kvasir cannot run, or that is too large for
// this machine, is refused before it is downloaded or quantized.
Status FetchModelToLoad(ModelPath* model, const std::string& models_dir, Companions with = {},
                        WithoutType without_type = WithoutType::kQuantized);
// The same for the main model of a command, whose type may follow from --fast.
Status FetchModelToLoad(ModelFlags& model, Companions with = {});

// Makes PATH:TYPE mean the copy of that path's previous weights. False if there is none, or if the present
// weights have run. With `only_after_nan`, these must be known to compute NaN.
bool UseLastCopy(ModelFlags& model, bool only_after_nan);

// FetchModel for `kvasir pull`: `options.url` is a URL or the name of a repository. If a URL names
// one part of a split model (NAME-00001-of-00003.gguf), all parts are downloaded, unless `options`
// has a checksum or a name.
StatusOr<ModelPath> PullModel(FetchOptions options, bool quiet, WithoutType without_type,
                              Companions with);

// Gives a repository's file or folder, which is on this machine, the type that `name` asks for. If that
// fails, an earlier version may stand in (earlier_versions.h).
StatusOr<ModelPath> InTypeOfName(const ModelPath& model, const RepoName& name,
                                 const PullOptions& options, bool quiet, WithoutType without_type,
                                 Companions with);

// The MTP head in the repository `typed` that fits the file `model` best. Empty if there is none.
StatusOr<std::string> FetchHead(const std::string& typed, const std::string& model);

// The PEFT folder or the GGUF file of an adapter, which is named like a model. Its base is not fetched.
StatusOr<std::string> FetchAdapterFiles(const std::string& typed, const std::string& models_dir);

// The name that clients know a model by. FetchModel has turned `typed` into `path`.
std::string NameOfModel(const std::string& typed, const std::string& path);

// The same before FetchModel. A URL stands for itself, because its server may name the file.
std::string ExpectedNameOfModel(const std::string& typed);

// FetchModelToLoad, together with the adapters and the encoder.
Status FetchWithEncoder(ModelFlags& model, bool with_head = false);
// The same, with the draft model or the MTP head too.
Status FetchWithDraft(ModelFlags& model, SpeculationFlag& speculate);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_MODEL_PATH_H_
