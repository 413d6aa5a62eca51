#include "library/prompt_folder.h"

#include <sys/stat.h>

#include <utility>

#include "io/kept_files.h"
#include "io/text_file.h"
#include "io/whole_file.h"
#include "kv/block_hash.h"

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

PromptFolder::PromptFolder(const std::string& home, const std::string& prompt,
                           const std::string& documents, const std::optional<BlockCodec::Key>& key)
    : codec_(key) {
  if (home.empty()) return;
  path_ = std::filesystem::path(home) / kept_files::kPromptsFolder / FolderNameFor(prompt);
  if (!documents.empty()) texts_ = path_ / FolderNameFor(documents);
}

// It never makes the home itself, which may be missing because its disk is not mounted.
void PromptFolder::Create() const {
  for (const std::filesystem::path& folder : {path_.parent_path(), path_, texts_})
    ::mkdir(folder.c_str(), S_IRWXU);
}

Status PromptFolder::Erase() const {
  std::error_code error;
  if (!path_.empty()) std::filesystem::remove_all(path_, error);
  return error ? Internal("{}", error.message()) : OkStatus();
}

std::string PromptFolder::NameOfText(std::string_view command, std::string_view bytes) const {
  return codec_.Name("document", fmt::format("{} {}", command, ToHex(DigestOfText(bytes))));
}

std::optional<std::string> PromptFolder::Find(const std::string& name) const {
  if (texts_.empty()) return std::nullopt;
  Record record = {name, "", "", ""};
  record.sealed = ReadBinary(texts_ / name, kMaxTextBytes).value_or("");
  return record.sealed.empty() ? std::nullopt : codec_.Open(record);
}

void PromptFolder::Keep(const std::string& name, std::string_view text) const {
  if (texts_.empty()) return;
  Record record = {name, "", "", ""};
  codec_.Seal(text, &record);
  Create();
  WriteWholeFile(texts_ / name, record.sealed, S_IRUSR | S_IWUSR).IgnoreError();
}

void PromptFolder::EraseTextsBut(const std::set<std::string>& names) const {
  std::error_code ignored;  // The next change of the library tries again.
  for (const std::string& name : NamesInFolder(texts_)) {
    if (!names.contains(name)) std::filesystem::remove(texts_ / name, ignored);
  }
}

}  // namespace kvasir
