// Which files of a repository are the model that a name asks for.
//
// A GGUF file of the wanted type goes before safetensors, which must be quantized first.
// Thread: any.
#ifndef KVASIR_HUB_REPO_MODEL_H_
#define KVASIR_HUB_REPO_MODEL_H_

#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "hub/repo_files.h"
#include "hub/repo_name.h"

namespace kvasir {

inline constexpr std::string_view kDefaultGgufType = "Q4_K_M";

struct RepoModel {
  std::string file;  // The GGUF file, or its first part; empty if the model is the folder.
  std::vector<std::string> weights;
};

// Gets all files of the model but its weights. Without a type it chooses Q4_K_M, then safetensors, then
// Q8_0, then the smallest file with at least four bits a weight, then the largest. If no file has the
// type, the error lists the choices.
StatusOr<RepoModel> ChooseRepoModel(const RepoFiles& repo, const std::string& type);

// Also gets the weights, and returns the path of a GGUF file or of a folder.
StatusOr<std::string> GetRepoModel(const RepoFiles& repo, const std::string& type);

// Gets what the model at `path`, from GetRepoModel, needs to see images: the settings of a folder, or
// an mmproj file. Returns the path of that file, or an empty one.
StatusOr<std::string> GetRepoEncoder(const RepoFiles& repo, const std::string& path);

bool IsEncoderGguf(const std::string& path);

// A GGUF file for this name that was downloaded into the models folder by its URL.
std::optional<std::string> FindRepoDownload(const RepoName& name, const std::string& models_folder);

}  // namespace kvasir

#endif  // KVASIR_HUB_REPO_MODEL_H_
