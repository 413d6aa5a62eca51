#include "library/prompt_folder.h"

#include <sys/stat.h>

#include "io/kept_files.h"
#include "kv/block_hash.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

std::string FolderNameFor(const std::string& text) {
  return ToHex(DigestOfText(text)).substr(0, kRecordNameDigits);
}

std::set<std::string> NamesInFolder(const std::filesystem::path& folder) {
  std::set<std::string> names;
  std::error_code error;
  for (std::filesystem::directory_iterator entry(folder, error), end; entry != end;
       entry.increment(error)) {
    names.insert(entry->path().filename());
  }
  return names;
}

}  // namespace

void StoredPrompts::AddThoseIn(const std::string& home) {
  if (home.empty()) return;
  folder_names_.merge(NamesInFolder(std::filesystem::path(home) / kept_files::kPromptsFolder));
}

bool StoredPrompts::Has(const std::string& prompt) const {
  return folder_names_.contains(FolderNameFor(prompt));
}

PromptFolder::PromptFolder(const std::string& home, const std::string& prompt) {
  if (!home.empty())
    path_ = std::filesystem::path(home) / kept_files::kPromptsFolder / FolderNameFor(prompt);
}

std::filesystem::path PromptFolder::texts_path(const std::string& documents) const {
  return path_.empty() || documents.empty() ? "" : path_ / FolderNameFor(documents);
}

std::vector<std::string> PromptFolder::TextFoldersOf(const std::string& home,
                                                     const std::string& documents) {
  const std::filesystem::path prompts = std::filesystem::path(home) / kept_files::kPromptsFolder;
  std::vector<std::string> folders;
  for (const std::string& prompt : NamesInFolder(prompts)) {
    const std::filesystem::path texts = prompts / prompt / FolderNameFor(documents);
    std::error_code ignored;
    if (std::filesystem::exists(texts, ignored)) folders.push_back(texts);
  }
  return folders;
}

// It never makes the home itself, which may be missing because its disk is not mounted.
void PromptFolder::Create() const {
  for (const std::filesystem::path& folder : {path_.parent_path(), path_})
    ::mkdir(folder.c_str(), S_IRWXU);
}

Status PromptFolder::Erase() const {
  std::error_code error;
  if (!path_.empty()) std::filesystem::remove_all(path_, error);
  return error ? Internal("{}", error.message()) : OkStatus();
}

}  // namespace kvasir
