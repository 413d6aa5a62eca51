// Which files of a repository are the model that a name asks for.
//
// A GGUF file of the wanted type goes before safetensors, which must be quantized first.
// Thread: any.
#ifndef KVASIR_HUB_REPO_MODEL_H_
#define KVASIR_HUB_REPO_MODEL_H_

#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "hub/companions.h"
#include "hub/model_source.h"
#include "hub/repo_files.h"
#include "hub/repo_name.h"
#include "hub/repo_version.h"

namespace kvasir {

inline constexpr std::string_view kPickleAdvice =
    "pytorch_model.bin cannot be read, so save the model as safetensors and serve that folder: in "
    "Python, SentenceTransformer(MODEL).save(FOLDER) for an embedder, "
    "CrossEncoder(MODEL).save(FOLDER) for a reranker, or else Transformers' save_pretrained";

inline constexpr std::string_view kDefaultGgufType = "Q4_K_M";
// As a type, it chooses the folder even if there are GGUF files.
inline constexpr std::string_view kSafetensorsType = "safetensors";

struct RepoModel {
  std::string file;  // The GGUF file, or its first part; empty if the model is the folder.
  std::vector<std::string> weights;
};

// Gets all files of the model but its weights. Without a type it chooses Q4_K_M, then safetensors, then
// Q8_0, then the smallest file with at least four bits a weight, then the largest. Q1 and Q2 go
// before floats if no type lies between them. For R8 it chooses safetensors, or else the file
// to convert. If no file has the type, the error lists the choices.
StatusOr<RepoModel> ChooseRepoModel(const RepoFiles& repo, const std::string& type);

// Also gets the weights, and returns the path of a GGUF file or of a folder.
StatusOr<std::string> GetRepoModel(const RepoFiles& repo, const std::string& type);
// The same without a download of weights. If some are not kept, the path is in `outline`.
StatusOr<std::string> OutlineRepoModel(const RepoFiles& repo, const std::string& type,
                                       ModelOutline& outline);

// Gets the PEFT adapter in a folder of the repository, and returns that folder's path. kNotFound names
// some folders that have one.
StatusOr<std::string> GetRepoAdapter(const RepoFiles& repo, const std::string& subfolder);

// The GGUF models among the files, each by its first part.
std::vector<std::string> GgufModelsOf(const RepoFiles& repo);

// Gets the settings that a folder needs for images.
Status GetImageSettings(const RepoFiles& repo);
// Gets the companion of the GGUF file called `model`. The path is empty if there is none.
// With an `outline`, it is like RepoFiles::GetHeader.
StatusOr<std::string> GetRepoCompanion(const RepoFiles& repo, Companion kind,
                                       const std::string& model, ModelOutline* outline = nullptr);

// RepoFiles::Remember, with the earlier downloads that this commit has left unchanged.
Status RememberWithDownloads(const RepoFiles& repo);

// These take RepoFiles::InCache, and look into each snapshot in turn. The model is the BestVersionOf
// those that are whole.
StatusOr<CachedModel> ChooseCachedModel(std::span<const RepoFiles> snapshots,
                                        const std::string& type);
StatusOr<std::string> FindCachedModel(std::span<const RepoFiles> snapshots,
                                      const std::string& type);
std::string FindCachedCompanion(std::span<const RepoFiles> snapshots, Companion kind,
                                const std::string& model);
ModelPath WithCachedCompanions(const std::string& path, std::span<const RepoFiles> snapshots);
// The type for a name without one: the same as before, while that is in the cache. May be empty.
std::string UsualTypeOf(std::span<const RepoFiles> snapshots);
// `path` is what GetRepoModel gave for a name without a type.
void RememberUsualType(const RepoFiles& repo, const std::string& path);

// A GGUF file for this name that was downloaded into the models folder by its URL.
std::optional<std::string> FindRepoDownload(const RepoName& name, const std::string& models_folder);

struct RepoFile {
  RepoName name;
  std::string path;
};
// nullopt unless `url` is that of a file at Hugging Face, with hf: or https:.
std::optional<RepoFile> RepoFileAt(const std::string& url);
// The same for the file in the models folder that was downloaded from there.
std::optional<RepoFile> OriginOfDownload(const std::string& path, const std::string& models_folder);

}  // namespace kvasir

#endif  // KVASIR_HUB_REPO_MODEL_H_
