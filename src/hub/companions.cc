#include "hub/companions.h"

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <set>
#include <string_view>
#include <tuple>
#include <vector>

#include "base/strings.h"
#include "hub/file_names.h"
#include "hub/repo_name.h"
#include "io/mapped_parts.h"

namespace kvasir {
namespace {

std::string FileNameInCapitals(const std::string& path) {
  return UpperCase(std::filesystem::path(path).filename().string());
}

// "GEMMA34B" for both gemma-3-4b-Q4_0.gguf and mmproj-Gemma3_4B-f16.gguf. Empty for mmproj-F16.gguf.
std::string BaseNameOf(const std::string& path) {
  // With the prefix, TypeInFileName tells a name that is only a type from one without a type.
  const std::string file = "X-" + std::filesystem::path(path).filename().string();
  const std::string type = TypeInFileName(file);
  std::string name = UpperCase(file);
  name = (type.starts_with("X-") ? type : name.substr(0, name.rfind(type))).substr(2);
  for (const std::string_view word : {"MMPROJ", "MTP", "MODEL", ".I1"}) {
    if (const size_t at = name.find(word); at != std::string::npos) name.erase(at, word.size());
  }
  std::erase_if(name, [](unsigned char c) { return std::ispunct(c) != 0 || c == ' '; });
  return name;
}

bool MentionsMtp(const std::string& path) {
  return FileNameInCapitals(path).find("MTP") != std::string::npos;
}

void AddFilesOf(const std::filesystem::path& folder, std::map<std::string, uint64_t>& files) {
  for (const std::filesystem::path& path : EntriesOf(folder / ".")) {
    const std::string name = FileNameInCapitals(path);
    if (name.starts_with('.') || !name.ends_with(".GGUF")) continue;
    std::error_code no_file;
    const uint64_t bytes = std::filesystem::file_size(path, no_file);
    if (!no_file) files[folder / path.filename()] = bytes;
  }
}

}  // namespace

bool IsEncoderGguf(const std::string& path) {
  const std::string name = FileNameInCapitals(path);
  return name.ends_with(".GGUF") && name.find("MMPROJ") != std::string::npos;
}

bool IsHeadGguf(const std::string& path) {
  const std::string name = FileNameInCapitals(path);
  return name.ends_with(".GGUF") && name.starts_with("MTP-");
}

bool IsLanguageGguf(const std::string& path) {
  const std::string name = FileNameInCapitals(path);
  const auto beginnings = {"DFLASH-", "DSPARK-", "EAGLE3-", "IMATRIX"};
  return name.ends_with(".GGUF") && !IsEncoderGguf(path) && !IsHeadGguf(path) &&
         std::ranges::none_of(beginnings, [&](const char* text) { return name.starts_with(text); });
}

FoundCompanion ChooseCompanion(Companion kind, const std::string& model,
                               const std::map<std::string, uint64_t>& bytes_by_path) {
  const std::string own = BaseNameOf(model);
  std::set<std::string> others;
  uint64_t least_model_bytes = 0;
  for (const auto& [path, bytes] : bytes_by_path) {
    if (!IsLanguageGguf(path)) continue;
    if (BaseNameOf(path) != own) others.insert(BaseNameOf(path));
    if (MentionsMtp(path)) continue;
    if (least_model_bytes == 0 || bytes < least_model_bytes) least_model_bytes = bytes;
  }
  std::vector<FoundCompanion> found;
  for (const auto& [path, bytes] : bytes_by_path) {
    // A whole model that has its MTP layer may say so in its name, too.
    const bool is_head = IsHeadGguf(path) || (IsLanguageGguf(path) && MentionsMtp(path) &&
                                              bytes < least_model_bytes / 2);
    const bool is_kind = kind == Companion::kEncoder ? IsEncoderGguf(path) : is_head;
    if (!is_kind || path == model || ReadPartName(path).has_value()) continue;
    const std::string base = BaseNameOf(path);
    const bool is_alike =
        own.find(base) != std::string::npos || base.find(own) != std::string::npos;
    found.push_back({path, base == own || (others.empty() && is_alike), others.contains(base)});
  }
  if (found.empty()) return {};
  return std::ranges::min(found, {}, [kind](const FoundCompanion& one) {
    // An encoder's precision shows in the output; a head's does not.
    constexpr std::string_view kBestFirst[] = {"F16", "BF16", "Q8_0", "F32"};
    const std::string type = TypeInFileName(one.path);
    return std::tuple(!one.is_certain, one.is_for_other_model,
                      kind == Companion::kHead && !IsHeadGguf(one.path),
                      kind == Companion::kHead && type != "Q8_0",
                      std::ranges::find(kBestFirst, type) - kBestFirst);
  });
}

FoundCompanion FindCompanionBeside(Companion kind, const std::string& model) {
  if (std::error_code error;
      kind == Companion::kHead && std::filesystem::is_regular_file(HeadPathBeside(model), error)) {
    return {HeadPathBeside(model), true};
  }
  const std::filesystem::path folder = std::filesystem::path(model).parent_path();
  std::map<std::string, uint64_t> files;
  AddFilesOf(folder, files);
  // Repositories keep the parts of each type in a folder of that name.
  if (FileNameInCapitals(folder) == TypeInFileName(model)) AddFilesOf(folder.parent_path(), files);
  return ChooseCompanion(kind, model, files);
}

std::string HeadPathBeside(const std::string& model) {
  const std::filesystem::path path = model;
  return path.parent_path() / ("mtp-" + path.filename().string());
}

}  // namespace kvasir
