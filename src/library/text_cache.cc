#include "library/text_cache.h"

#include <sys/stat.h>

#include <atomic>
#include <utility>

#include "base/byte_size.h"
#include "io/folder_size.h"
#include "io/log.h"
#include "io/text_file.h"
#include "io/whole_file.h"
#include "kv/block_hash.h"

namespace kvasir {

struct TextCache::Room {
  Room(const std::string& prompts, uint64_t limit) : size(prompts), max_bytes(limit) {}

  FolderSize size;
  const uint64_t max_bytes;
  std::atomic<bool> has_warned{false};
};

TextCache::TextCache(PromptFolder folder, const std::string& documents,
                     const std::optional<BlockCodec::Key>& key, uint64_t max_bytes)
    : folder_(std::move(folder)), texts_(folder_.texts_path(documents)), codec_(key) {
  if (keeps_texts() && max_bytes != UINT64_MAX)
    room_ = std::make_shared<Room>(std::filesystem::path(folder_.path()).parent_path(), max_bytes);
}

std::string TextCache::NameOfText(std::string_view command, std::string_view bytes) const {
  return codec_.Name("document", fmt::format("{} {}", command, ToHex(DigestOfText(bytes))));
}

std::optional<std::string> TextCache::Find(const std::string& name) const {
  if (texts_.empty()) return std::nullopt;
  Record record = {name, "", "", ""};
  record.sealed = ReadBinary(texts_ / name, kMaxTextBytes).value_or("");
  return record.sealed.empty() ? std::nullopt : codec_.Open(record);
}

void TextCache::Keep(const std::string& name, std::string_view text) const {
  if (texts_.empty()) return;
  Record record = {name, "", "", ""};
  codec_.Seal(text, &record);
  std::error_code ignored;
  // A file that is replaced makes room for its successor.
  if (!std::filesystem::exists(texts_ / name, ignored) && !TakeRoom(record.sealed.size())) return;
  folder_.Create();
  ::mkdir(texts_.c_str(), S_IRWXU);
  WriteWholeFile(texts_ / name, record.sealed, S_IRUSR | S_IWUSR).IgnoreError();
}

bool TextCache::TakeRoom(uint64_t bytes) const {
  if (room_ == nullptr || room_->size.TryAdd(bytes, room_->max_bytes)) return true;
  if (!room_->has_warned.exchange(true)) {
    LogLine(fmt::format(
        "warning: the texts and indexes of the libraries need more than {}, their share of "
        "--kv-disk, so each start makes some of them again; give --kv-disk a larger size",
        ShownBytes(room_->max_bytes)));
  }
  return false;
}

void TextCache::EraseText(const std::string& name) const {
  if (texts_.empty() || name.empty()) return;
  std::error_code ignored;  // A later EraseTextsBut tries again.
  std::filesystem::remove(texts_ / name, ignored);
  if (room_ != nullptr) room_->size.Forget();
}

void TextCache::EraseTextsBut(const std::set<std::string>& names) const {
  std::error_code error;
  for (std::filesystem::directory_iterator entry(texts_, error), end; entry != end;
       entry.increment(error)) {
    const std::string name = entry->path().filename();
    if (!names.contains(name)) EraseText(name);
  }
}

}  // namespace kvasir
