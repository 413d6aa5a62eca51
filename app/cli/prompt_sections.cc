#include "cli/prompt_sections.h"

#include <filesystem>
#include <string>

#include "io/home_path.h"
#include "server/prompt_files.h"
#include "text/utf8.h"
#include "wire/identity.h"
#include "wire/profile.h"

namespace kvasir {
namespace {

constexpr size_t kMaxPromptNameBytes = 200;

Status CheckPromptName(const std::string& name, const std::vector<NamedPrompt>& earlier) {
  if (name.empty() || name.size() > kMaxPromptNameBytes || FindInvalidUtf8(name).has_value())
    return InvalidArgument(
        "a prompt needs a name of at most {} bytes of UTF-8, as in [prompt handbook]",
        kMaxPromptNameBytes);
  for (const NamedPrompt& other : earlier) {
    if (IsSameModelName(other.name, name, /*is_ollamas=*/false))
      return InvalidArgument("the prompt {} was already begun at {}", name, other.source);
  }
  return OkStatus();
}

// The source of a setting in a file is PATH:LINE.
std::filesystem::path FolderOfSetting(const Setting& setting) {
  std::error_code ignored;
  return std::filesystem::absolute(setting.source.substr(0, setting.source.rfind(':')), ignored)
      .parent_path();
}

Status SetPromptSetting(const Setting& setting, NamedPrompt* prompt) {
  if (setting.name == "file") {
    for (const std::string& path : setting.values) {
      KV_ASSIGN_OR_RETURN(const std::string expanded, ExpandHome(path));
      prompt->files.push_back(FolderOfSetting(setting) / expanded);
    }
    return OkStatus();
  }
  if (setting.name != "cache" && setting.name != "model") {
    return InvalidArgument(
        "unknown key {}; a prompt has only file, cache and model. Other settings need a heading of "
        "their own, such as [serve]",
        setting.name);
  }
  // An empty group would show the text to every key.
  if (setting.values.size() != 1 || setting.values.front().empty())
    return InvalidArgument("{} needs one name", setting.name);
  (setting.name == "cache" ? prompt->key_group : prompt->model) = setting.values.front();
  if (setting.name == "model" || IsKeyName(prompt->key_group)) return OkStatus();
  return InvalidArgument(
      "cache needs the name of one group, as it stands behind cache= in the key file");
}

}  // namespace

StatusOr<std::vector<NamedPrompt>> PromptsOfSections(const std::vector<Setting>& settings) {
  std::vector<NamedPrompt> prompts;
  for (const Setting& setting : settings) {
    if (setting.name.empty()) {
      KV_RETURN_IF_ERROR(WithPrefix(CheckPromptName(setting.model, prompts), setting.source));
      prompts.push_back({setting.model, setting.source});
    } else {
      KV_RETURN_IF_ERROR(WithPrefix(SetPromptSetting(setting, &prompts.back()), setting.source));
    }
  }
  for (const NamedPrompt& prompt : prompts) {
    if (prompt.files.empty())
      return AboutPrompt(prompt, InvalidArgument("its text is missing; add file = PATH"));
  }
  return prompts;
}

}  // namespace kvasir
