// The catalog: the models on this machine, with their sources, names and files.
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

inline constexpr const char* kRepackedSuffix = ":REPACKED";

struct CatalogPlaces {
  std::string models_folder;
  std::string hub_cache;
  std::vector<std::string> ollama_stores = {};
};

struct LocalModel {
  // An original is a repository's safetensors. A foreign file is the user's or another program's.
  enum class Kind : uint8_t { kDownload, kOriginal, kCopy, kRepacked, kOllama, kForeign };

  Kind kind = Kind::kForeign;
  std::string name = {};
  std::string short_name = {};  // Without path and revision, so other entries may have it too.
  bool owns_short_name = true;  // For running and serving, it means this entry.
  std::vector<std::string> aliases = {};

  std::string source = {};   // A path, OWNER/REPO, or Ollama's name; `place` if it is not known.
  std::string type = {};     // Empty if only the file's content tells.
  std::string version = {};  // A copy's fingerprint, or the digest of Ollama's manifest.
  std::string place = {};    // Its file, or its repository's folder in the hub's cache.
  std::vector<std::string> downloads = {};  // Without those of other programs.
  uint64_t bytes = 0;
  int64_t noted_ns = 0;  // When the source of a local copy last got its weights.

  bool is_finished = true;
  bool lacks_weights = false;  // Only the settings of an original were downloaded.
  bool has_namesake = false;   // So its name has its path or version.
  bool is_shared = false;      // Another source has the same file.
  bool is_superseded = false;
  bool is_kept = false;      // Newer weights do not replace this copy.
  bool is_unproven = false;  // The copy has yet to compute finite logits.
  bool has_failed = false;   // The copy has computed NaN or infinite logits.
  bool is_of_other_commit = false;
  bool is_outdated = false;  // Its source has changed, so the next start converts that, if it can.
  bool lacks_source = false;
  bool is_renamed = false;    // Its source is now at `input`, so this file does not run.
  bool is_removable = false;  // Without it, the model still starts with no download or conversion.

  // The rest is for running it.
  std::string argument = {};    // As MODEL of a command.
  std::string input = {};       // The file or folder that `argument` reads.
  std::string conversion = {};  // The type that `input` is converted to, if any.
  ModelPath files = {};         // `input` itself, until it is converted.
  Status problem = OkStatus();  // Why it cannot be served.
  // The same model in the other files that Ollama has of it, for when `files` do not load.
  std::vector<LocalModel> alternatives = {};

  bool is_local() const { return source.starts_with('/'); }
  // Unlike `name`, this stays when a second source gets the same short name.
  const std::string& served_name() const { return owns_short_name ? short_name : name; }
};

// What Kvasir has downloaded or made, by name, and then Ollama's models. Reads no weights. It
// reads headers only to choose among several versions of a repository's model (hub/repo_version.h).
std::vector<LocalModel> ScanCatalog(const CatalogPlaces& places);

// The models that `serve --all` can offer without a download, under their served names: those of
// ScanCatalog, then foreign files, then Ollama's. Some may be unfinished, no models, or the same model.
// Their aliases are the spellings for requests, which several may share. Without a models folder, only
// Ollama's count.
std::vector<LocalModel> ScanOffers(const CatalogPlaces& places);

// An outdated copy as it runs by itself, for while its source is unfinished or broken.
LocalModel AsLastCopy(LocalModel model);

// The newest copy that can answer for `model` while the weights of its source have not run. Null if they
// have, or if there is none.
const LocalModel* FindLastCopy(const LocalModel& model, const std::vector<LocalModel>& models);

// The name that is saved with the KV of a fetched model. That of a local copy has its source's path,
// because its short name may pass to another source.
std::string KeptNameOf(const ModelPath& model, const CatalogPlaces& places);

// The present name of the entry that a result of KeptNameOf means, or `kept_name` if there is none.
std::string ListedNameOf(const std::string& kept_name, const std::vector<LocalModel>& models);

// Whether the file is an encoder, a head, an adapter or an importance matrix.
bool IsAccessory(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_CATALOG_CATALOG_H_
