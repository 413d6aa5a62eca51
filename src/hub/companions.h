// A GGUF model's companions: its vision encoder (mmproj) and its MTP head, which are files of their own.
//
// Nothing in them says which model they are for, and one of another model may have fitting shapes. So
// they are matched by name. Thread: any.
#ifndef KVASIR_HUB_COMPANIONS_H_
#define KVASIR_HUB_COMPANIONS_H_

#include <cstdint>
#include <map>
#include <string>

namespace kvasir {

enum class Companion : uint8_t { kEncoder, kHead };

bool IsEncoderGguf(const std::string& path);
bool IsHeadGguf(const std::string& path);
// False for companions, other kinds of drafts, and statistics for quantizing.
bool IsLanguageGguf(const std::string& path);

struct FoundCompanion {
  std::string path;  // Empty: there is none.
  // Otherwise the names do not show that it is for this model, and only its place suggests it.
  bool is_certain = false;
  bool is_for_other_model = false;
};

// The best companion of `model` among these files.
FoundCompanion ChooseCompanion(Companion kind, const std::string& model,
                               const std::map<std::string, uint64_t>& bytes_by_path);
// The same for the folder of the file `model`.
FoundCompanion FindCompanionBeside(Companion kind, const std::string& model);

// The place that FindCompanionBeside prefers for a head.
std::string HeadPathBeside(const std::string& model);

}  // namespace kvasir

#endif  // KVASIR_HUB_COMPANIONS_H_
