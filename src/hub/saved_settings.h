// SavedSettings: all that a quantized copy takes from its folder, in a file beside the copy.
//
// Reading tokenizer.json would take most of a start. The file also keeps the copy's answers the same
// after its folder is removed. It appears only when it is complete. Thread: any.
#ifndef KVASIR_HUB_SAVED_SETTINGS_H_
#define KVASIR_HUB_SAVED_SETTINGS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

namespace kvasir {

struct SavedSettings {
  // Changes with every file that the settings come from, and with the program that reads them.
  static uint64_t StampOf(const std::string& folder);

  // nullopt if the file is missing or damaged.
  static std::optional<SavedSettings> Read(const std::string& path);
  // If that fails, the next start reads the folder again.
  void Write(const std::string& path) const;

  uint64_t stamp = 0;
  bool has_mtp_layer = false;
  std::vector<std::string> warnings;  // One line each.
  std::string header;                 // A GGUF file without tensors.
};

}  // namespace kvasir

#endif  // KVASIR_HUB_SAVED_SETTINGS_H_
