// An adapted folder joins a hub folder with a PEFT adapter, so that one path names the fine-tuned
// model (docs/ADAPTERS.md). It holds only links: one to each file of the base, and one to the
// adapter's folder. Several processes may create it at once. Thread: any.
#ifndef KVASIR_HUB_ADAPTED_FOLDER_H_
#define KVASIR_HUB_ADAPTED_FOLDER_H_

#include <string>

#include "base/status.h"

namespace kvasir {

inline constexpr const char* kAdapterConfigFile = "adapter_config.json";
inline constexpr const char* kAdapterWeightsFile = "adapter_model.safetensors";

// A folder that also has a model's weights is that model, since the adapter may be merged already.
bool IsAdapter(const std::string& folder);

// Where the adapted folder of the two is, or would be.
std::string AdaptedFolderOf(const std::string& base, const std::string& adapter,
                            const std::string& models_folder);
// Creates or updates the adapted folder of the two, and returns its path. Refuses a quantized base.
StatusOr<std::string> LinkAdaptedFolder(const std::string& base, const std::string& adapter,
                                        const std::string& models_folder);
// The adapter of an adapted folder. Empty for any other path.
std::string AdapterOf(const std::string& folder);
// The path of a file of any hub folder. An adapter's files take precedence over those of its base.
std::string FileOfFolder(const std::string& folder, const std::string& name);

}  // namespace kvasir

#endif  // KVASIR_HUB_ADAPTED_FOLDER_H_
