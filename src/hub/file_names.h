// The names of the files that Kvasir derives from a model, and some ways to look at files.
//
//   MODELS/quantized/LABEL/TYPE-FINGERPRINT.gguf   a copy; each file beside it begins with its name
//   MODELS/repacked/NAME-HASH.weights, .digest     repacked weights, named after their source's path
// Thread: any.
#ifndef KVASIR_HUB_FILE_NAMES_H_
#define KVASIR_HUB_FILE_NAMES_H_

#include <filesystem>
#include <string>
#include <vector>

namespace kvasir {

// Sorted. Empty if it is no folder.
std::vector<std::filesystem::path> EntriesOf(const std::filesystem::path& folder);
// A line that changes with every write to the file, and with its mode. Empty if it is missing.
std::string VersionOfFile(const std::string& path);
// A line that changes when this program is replaced by another build.
std::string VersionOfProgram();
// All parts of a GGUF file, whether they exist or not.
std::vector<std::filesystem::path> PartsOfFile(const std::string& file);

// Where the repacked weights of the model whose first file is `source` are kept: in the folder of
// --cache-weights, or among the models.
std::string CachedWeightsPath(const std::string& folder, const std::string& source);
std::string RepackedPath(const std::string& models_folder, const std::string& source);
// That name depends on the source's path. If the models folder has moved, this gives the repacked file
// of a quantized copy its new name. Its content is verified when it is used.
void FollowMoveOfRepacked(const std::string& models_folder, const std::string& copy);
// The file of the model's CachedDigest, beside a repacked file that need not exist.
std::string DigestNotePath(const std::string& repacked);

}  // namespace kvasir

#endif  // KVASIR_HUB_FILE_NAMES_H_
