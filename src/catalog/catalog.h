// The catalog: the models on this machine, with their sources, names and files.
//
// Kvasir converts a model such as ./tuned:Q8_0 once, and caches the result as a GGUF file. That file is
// a "copy", and the folder, file or repository that it was converted from is its "source". A source
// whose weights have changed can have several copies of one weight type. New weights may be broken,
// so they replace an earlier copy only after they have computed finite logits (replacement.h).
//
// The files are the only state, so any process may scan them at any time.
// Invariant: no two entries have the same name, and a name never leads to superseded weights.
// Thread: any.
#ifndef KVASIR_CATALOG_CATALOG_H_
#define KVASIR_CATALOG_CATALOG_H_

#include <cstdint>
#include <string>
#include <vector>

#include "hub/model_source.h"

namespace kvasir {

// The name of a Kind::kRepacked entry is that of its model with this suffix.
inline constexpr const char* kRepackedSuffix = ":REPACKED";

// The folders that a scan searches.
struct CatalogPlaces {
  std::string models_folder;  // Kvasir's own, with the copies and single downloaded files.
  std::string hub_cache;      // Hugging Face's cache, which other programs share.
  // Ollama's folders (OllamaStores in ollama_store.h). If it is empty, its models are not listed.
  std::vector<std::string> ollama_stores = {};
};

// One entry of the catalog.
struct LocalModel {
  enum class Kind : uint8_t {
    kDownload,  // A GGUF file that Kvasir has downloaded.
    kOriginal,  // The downloaded safetensors of a repository.
    kCopy,      // A GGUF file that Kvasir has converted from a source.
    kRepacked,  // A cache of another entry's weights, in the layout of the kernels.
    kOllama,    // A model in one of Ollama's folders.
    kForeign,   // A file of the user or of another program.
  };

  Kind kind = Kind::kForeign;
  // The unique name, such as tuned:Q8_0. It has a path or a revision where that tells entries
  // apart.
  std::string name = {};
  std::string short_name = {};  // Without path and revision, so other entries may have it too.
  bool owns_short_name = true;  // Commands that run `short_name` get this entry.
  // Further names that select this entry.
  std::vector<std::string> aliases = {};

  // A path, OWNER/REPO, or Ollama's name; `place` if it is not known. It is empty for a copy that
  // no source uses any more.
  std::string source = {};
  std::string type = {};  // The weight type, such as Q8_0. Empty if only the file's content tells.
  // For a copy, the end of its file's name, which tells the copies of one source apart. For one of
  // Ollama's models, the digest of its manifest.
  std::string version = {};
  // The path of its file, or of its repository's folder in the hub's cache.
  std::string place = {};
  std::vector<std::string> downloads = {};  // The paths of those files that Kvasir has downloaded.
  uint64_t bytes = 0;                       // The size of its files.
  // For a copy of a local source: when Kvasir recorded that the source has these weights. It is 0
  // for other entries.
  int64_t noted_ns = 0;

  bool is_finished = true;     // False while a download or a written file is incomplete.
  bool lacks_weights = false;  // It is an original, and only its configuration was downloaded.
  bool has_namesake = false;  // Another source has its short name, so `name` has a path or version.
  bool is_shared = false;     // Another source has the same copy.
  bool is_superseded = false;  // Another copy of this source and type is the current one.
  bool is_kept = false;      // Newer weights do not replace this copy; only `kvasir rm` deletes it.
  bool is_unproven = false;  // The copy has yet to compute finite logits: it is new, or has failed.
  bool has_failed = false;   // The copy has computed NaN or infinite logits.
  // It belongs to a revision of its repository other than the branch main.
  bool is_of_other_commit = false;
  bool is_outdated = false;   // Its source has changed, so the next start converts that, if it can.
  bool lacks_source = false;  // The weights of its source are gone.
  bool is_renamed = false;    // Its source is now at `input`, so this file does not run.
  bool is_removable = false;  // Without it, the model still starts with no download or conversion.

  // The remaining fields say how to run the model.
  std::string argument = {};    // The text that selects it as the MODEL argument of a command.
  std::string input = {};       // The file or folder that `argument` reads.
  std::string conversion = {};  // The weight type that `input` is converted to, if any.
  ModelPath files = {};         // The files to load: `input` itself, until it is converted.
  Status problem = OkStatus();  // Why it cannot be served; OK if no reason is known.
  // Ollama may have one model in several files. These are tried if `files` do not load.
  std::vector<LocalModel> alternatives = {};

  // Whether the source is a path, and not a repository or a name of Ollama's.
  bool is_local() const { return source.starts_with('/'); }
  // The name in the API. Unlike `name`, it stays when a second source gets the same short name.
  const std::string& served_name() const { return owns_short_name ? short_name : name; }
};

// Returns the models that Kvasir has downloaded or made, sorted by short name, and then Ollama's.
// Reads no weights, and reads headers only to choose among a repository's versions
// (hub/repo_version.h).
std::vector<LocalModel> ScanCatalog(const CatalogPlaces& places);

// Returns the models that `serve --all` can offer without a download, under their served names: Kvasir's
// own, then foreign files, then Ollama's. The caller must check them, because an entry may be
// unfinished, not a model at all, or a duplicate. Here the aliases are the other names that a request
// may use, and several entries may share one. Without a models folder, returns only Ollama's models.
std::vector<LocalModel> ScanOffers(const CatalogPlaces& places);

// Changes the entry of an earlier copy, such as a result of FindLastCopy, so that it runs the copy
// itself and converts nothing. This is the fallback while its source is unfinished or broken.
LocalModel AsLastCopy(LocalModel model);

// Returns the newest earlier copy that can stand in for `model`, as long as the present weights of
// its source have not computed finite logits. Returns null once they have, or if there is no such
// copy. The result points into `models`, which is a result of ScanCatalog.
const LocalModel* FindLastCopy(const LocalModel& model, const std::vector<LocalModel>& models);

// Returns the name that is saved with the model's KV on disk. For a copy of a local source it has that
// source's path, because the short name may pass to another source. REQUIRES: the files are local.
std::string SavedNameOf(const ModelPath& model, const CatalogPlaces& places);

// Returns the present name of the entry in `models` that `saved_name`, a result of SavedNameOf,
// means. Returns `saved_name` itself if there is no such entry.
std::string ListedNameOf(const std::string& saved_name, const std::vector<LocalModel>& models);

// Whether the file only accompanies a model: a vision encoder, an MTP head, a LoRA adapter or an
// importance matrix.
bool IsAccessory(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_CATALOG_H_
