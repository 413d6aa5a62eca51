// PromptFolder: what a server keeps on disk for one named prompt, beside its KV.
//
// The folder shows that a prompt of this name was served, so that it can be cleared after its section
// is gone. It also keeps a library's converted texts and its index, sealed as stored responses are.
// Thread: any; all but the constructor and `path` wait for the disk. Format: docs/dev/FORMATS.md.
#ifndef KVASIR_LIBRARY_PROMPT_FOLDER_H_
#define KVASIR_LIBRARY_PROMPT_FOLDER_H_

#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "store/records/record_codec.h"

namespace kvasir {

// The prompts that had a folder when this object was made.
class StoredPrompts {
 public:
  void AddThoseIn(const std::string& home);
  bool Has(const std::string& prompt) const;
  bool empty() const { return folder_names_.empty(); }

 private:
  std::set<std::string> folder_names_;
};

class PromptFolder {
 public:
  // With an empty `home`, it keeps nothing. `documents` is the folder of a library whose texts it keeps, or empty.
  // It keeps no text that would give all prompts of the home more than `max_bytes`.
  PromptFolder(const std::string& home, const std::string& prompt,
               const std::string& documents = "", const std::optional<BlockCodec::Key>& key = {},
               uint64_t max_bytes = UINT64_MAX);

  // The folders in which any prompt of this home keeps texts of these documents.
  static std::vector<std::string> TextFoldersOf(const std::string& home,
                                                const std::string& documents);

  std::string path() const { return path_; }
  bool keeps_texts() const { return !texts_.empty(); }
  // A folder that cannot be written only costs conversions, so this and Keep do not fail.
  void Create() const;
  Status Erase() const;

  // Names the text that this command, or other step, makes from these bytes.
  std::string NameOfText(std::string_view command, std::string_view bytes) const;
  // nullopt if it is missing, damaged or under another key.
  std::optional<std::string> Find(const std::string& name) const;
  void Keep(const std::string& name, std::string_view text) const;
  void EraseText(const std::string& name) const;
  void EraseTextsBut(const std::set<std::string>& names) const;

 private:
  struct Room;

  bool TakeRoom(uint64_t bytes) const;

  std::filesystem::path path_;
  std::filesystem::path texts_;  // Servers that share the disk may have other folders of documents.
  RecordCodec codec_;
  std::shared_ptr<Room> room_;  // Null if there is no limit.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_PROMPT_FOLDER_H_
