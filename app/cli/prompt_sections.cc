#include "cli/prompt_sections.h"

#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <string>

#include "io/home_path.h"
#include "server/prompt_files.h"
#include "text/utf8.h"
#include "wire/profile.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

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
  if (setting.name == "folder") {
    if (setting.values.size() != 1 || setting.values.front().empty() || !prompt->folder.empty())
      return InvalidArgument(
          "folder needs one path; put one with blanks between quotes, and give a second folder a "
          "section of its own");
    KV_ASSIGN_OR_RETURN(const std::string expanded, ExpandHome(setting.values.front()));
    prompt->folder = (FolderOfSetting(setting) / expanded).lexically_normal();
    return OkStatus();
  }
  if (setting.name != "cache" && setting.name != "model") {
    return InvalidArgument(
        "unknown key {}; a prompt has only file, folder, cache and model. Other settings need a "
        "heading of their own, such as [serve]",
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

StatusOr<NamedPrompt> PromptOfLibrary(const std::string& folder) {
  if (folder.empty()) return InvalidArgument("--library needs a folder");
  KV_ASSIGN_OR_RETURN(const std::string expanded, ExpandHome(folder));
  std::error_code ignored;
  return NamedPrompt{.name = "documents",
                     .source = "--library",
                     .folder = std::filesystem::absolute(expanded, ignored).lexically_normal()};
}

// A key file, or another group's handbook or library, may lie among a library's documents.
void ExcludeNamedFiles(std::vector<std::string> values, std::vector<NamedPrompt>* prompts) {
  if (std::ranges::all_of(*prompts, &std::string::empty, &NamedPrompt::folder)) return;
  for (std::string& value : values) value = ExpandHome(value).value_or("");
  std::error_code ignored;
  // The log may have prompts. The link follows a rotated log, and its target names the next one.
  for (const int stream : {STDOUT_FILENO, STDERR_FILENO}) {
    values.push_back(fmt::format("/proc/{}/fd/{}", ::getpid(), stream));
    values.push_back(std::filesystem::read_symlink(values.back(), ignored));
  }
  std::erase_if(values, [&](const std::string& value) {
    return !std::filesystem::is_regular_file(value, ignored);
  });
  for (const NamedPrompt& prompt : *prompts)
    values.insert(values.end(), prompt.files.begin(), prompt.files.end());
  for (NamedPrompt& prompt : *prompts) {
    if (prompt.folder.empty()) continue;
    prompt.excluded_paths = values;
    for (const NamedPrompt& other : *prompts) {
      const bool is_closed = !other.key_group.empty() && other.key_group != prompt.key_group;
      if (is_closed && !other.folder.empty()) prompt.excluded_paths.push_back(other.folder);
    }
  }
}

}  // namespace

StatusOr<std::vector<NamedPrompt>> PromptsOfSections(const ModelSections& sections,
                                                     const std::vector<std::string>& libraries) {
  std::vector<NamedPrompt> prompts;
  if (libraries.size() > 1) {
    return InvalidArgument(
        "--library is given twice; give each further folder a section [prompt NAME] with folder = "
        "DIR");
  }
  if (!libraries.empty()) {
    KV_ASSIGN_OR_RETURN(prompts.emplace_back(), PromptOfLibrary(libraries.front()));
  }
  for (const Setting& setting : sections.of_prompts) {
    if (setting.name.empty()) {
      KV_RETURN_IF_ERROR(WithPrefix(CheckPromptName(setting.model, prompts), setting.source));
      prompts.push_back({setting.model, setting.source});
    } else {
      KV_RETURN_IF_ERROR(WithPrefix(SetPromptSetting(setting, &prompts.back()), setting.source));
    }
  }
  for (const NamedPrompt& prompt : prompts) {
    if (prompt.files.empty() && prompt.folder.empty())
      return AboutPrompt(prompt,
                         InvalidArgument("its text is missing; add file = PATH, or folder = DIR"));
  }
  ExcludeNamedFiles(sections.values, &prompts);
  return prompts;
}

}  // namespace kvasir
