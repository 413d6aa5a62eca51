// TextCache: a library's converted texts and its index on disk, sealed as stored responses are.
//
// It lies in the library's PromptFolder. A text that is lost only costs a conversion, so no
// write fails.
// Thread: any; the functions that find, keep or erase wait for the disk. Format: docs/dev/FORMATS.md.
#ifndef KVASIR_LIBRARY_TEXT_CACHE_H_
#define KVASIR_LIBRARY_TEXT_CACHE_H_

#include <cstdint>
#include <filesystem>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>

#include "library/prompt_folder.h"
#include "store/records/record_codec.h"

namespace kvasir {

class TextCache {
 public:
  // `documents` is the library's folder. If that or the path of `folder` is empty, it keeps nothing.
  // It keeps no text that would give all prompts of the home more than `max_bytes`.
  TextCache(PromptFolder folder, const std::string& documents,
            const std::optional<BlockCodec::Key>& key = {}, uint64_t max_bytes = UINT64_MAX);

  bool keeps_texts() const { return !texts_.empty(); }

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

  PromptFolder folder_;
  std::filesystem::path texts_;
  RecordCodec codec_;
  std::shared_ptr<Room> room_;  // Null if there is no limit.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_TEXT_CACHE_H_
