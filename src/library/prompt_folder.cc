#include "library/prompt_folder.h"

#include <sys/stat.h>

#include <atomic>
#include <utility>

#include "base/byte_size.h"
#include "io/folder_size.h"
#include "io/kept_files.h"
#include "io/log.h"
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

struct PromptFolder::Room {
  Room(const std::string& prompts, uint64_t limit) : size(prompts), max_bytes(limit) {}

  FolderSize size;
  const uint64_t max_bytes;
  std::atomic<bool> has_warned{false};
};

PromptFolder::PromptFolder(const std::string& home, const std::string& prompt,
                           const std::string& documents, const std::optional<BlockCodec::Key>& key,
                           uint64_t max_bytes)
    : codec_(key) {
  if (home.empty()) return;
  path_ = std::filesystem::path(home) / kept_files::kPromptsFolder / FolderNameFor(prompt);
  if (!documents.empty()) texts_ = path_ / FolderNameFor(documents);
  if (max_bytes != UINT64_MAX) room_ = std::make_shared<Room>(path_.parent_path(), max_bytes);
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
  std::error_code ignored;
  // A file that is replaced makes room for its successor.
  if (!std::filesystem::exists(texts_ / name, ignored) && !TakeRoom(record.sealed.size())) return;
  Create();
  WriteWholeFile(texts_ / name, record.sealed, S_IRUSR | S_IWUSR).IgnoreError();
}

bool PromptFolder::TakeRoom(uint64_t bytes) const {
  if (room_ == nullptr || room_->size.TryAdd(bytes, room_->max_bytes)) return true;
  if (!room_->has_warned.exchange(true)) {
    LogLine(fmt::format(
        "warning: the texts and indexes of the libraries need more than {}, their share of "
        "--kv-disk, so each start makes some of them again; give --kv-disk a larger size",
        ShownBytes(room_->max_bytes)));
  }
  return false;
}

void PromptFolder::EraseText(const std::string& name) const {
  if (texts_.empty() || name.empty()) return;
  std::error_code ignored;  // A later EraseTextsBut tries again.
  std::filesystem::remove(texts_ / name, ignored);
  if (room_ != nullptr) room_->size.Forget();
}

void PromptFolder::EraseTextsBut(const std::set<std::string>& names) const {
  for (const std::string& name : NamesInFolder(texts_)) {
    if (!names.contains(name)) EraseText(name);
  }
}

}  // namespace kvasir
