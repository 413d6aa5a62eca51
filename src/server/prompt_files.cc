#include "server/prompt_files.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "io/text_file.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// More than any context holds.
constexpr size_t kMaxPromptFileBytes = size_t{16} << 20;

StatusOr<std::string> ReadPromptFile(const std::string& path) {
  std::error_code ignored;
  // A pipe could not be read again, and may wait forever.
  if (path == "-" || std::filesystem::is_other(path, ignored))
    return InvalidArgument("{}: it must be a regular file", InputName(path));
  KV_ASSIGN_OR_RETURN(std::string text, ReadText(path, LineEnds::kUnify, kMaxPromptFileBytes));
  if (const Status valid = ValidateUtf8(text); !valid.ok())
    return InvalidArgument("{}: {}; save it as UTF-8", path, MessageOf(valid));
  if (text.find('\0') != std::string::npos || text.starts_with("%PDF-"))
    return InvalidArgument("{}: it is no text file; save it as plain text", path);
  if (text.find_first_not_of(" \t\n") == std::string::npos)
    return InvalidArgument("{}: it is empty; fill it, or remove it from the section", path);
  return text;
}

}  // namespace

Status AboutPrompt(const NamedPrompt& prompt, const Status& status) {
  return WithPrefix(status, fmt::format("{}: [prompt {}]", prompt.source, prompt.name));
}

Status ReadPromptText(NamedPrompt* prompt) {
  std::string joined;
  for (const std::string& path : prompt->files) {
    KV_ASSIGN_OR_RETURN(const std::string text, ReadPromptFile(path));
    if (!joined.empty() && !joined.ends_with('\n')) joined += '\n';
    joined += text;
  }
  prompt->text = std::move(joined);
  return OkStatus();
}

Status CheckPromptGroup(const NamedPrompt& prompt, std::span<const KeyEntry> keys) {
  const auto knows_group = [&prompt](const KeyEntry& key) {
    return key.key_group == prompt.key_group || key.role == KeyRole::kRouter;
  };
  if (prompt.key_group.empty() || keys.empty() || std::ranges::any_of(keys, knows_group))
    return OkStatus();
  return InvalidArgument(
      "no key has cache={}; add that to the members' lines in the key file, or correct the name",
      prompt.key_group);
}

Status TakenPromptName() {
  return InvalidArgument("a model or an adapter has this name; give the prompt another");
}

Status ReloadPrompt(NamedPrompts& prompts, const std::string& name, const PromptCheck& check) {
  const NamedPrompts::Prompt old = prompts.Find(name);
  NamedPrompt prompt = *old;
  KV_RETURN_IF_ERROR(ReadPromptText(&prompt));
  if (prompt.text == old->text) return OkStatus();
  KV_RETURN_IF_ERROR(check(prompt));
  prompts.Replace(std::move(prompt));
  return OkStatus();
}

void WatchPrompts(FileWatch& files, NamedPrompts& prompts, const PromptCheck& check) {
  for (const NamedPrompts::Prompt& prompt : prompts.all()) {
    files.Add(
        "the texts of the prompt " + prompt->name, prompt->files,
        [&prompts, name = prompt->name, check] { return ReloadPrompt(prompts, name, check); });
  }
}

}  // namespace kvasir
