#include "door/keys_in_force.h"

#include <algorithm>
#include <map>
#include <string_view>

namespace kvasir {

void KeysInForce::Update(StatusOr<std::string> bytes, TimeUs now) {
  if (bytes.ok() && bytes->empty()) bytes = InvalidArgument("{}: is empty", file_name_);
  if (!bytes.ok()) {
    if (!is_absent()) absent_since_ = now;
    state_ = now - absent_since_ < kAwaitFileUs ? FileState::kAwaited : FileState::kLost;
    problem_ = MessageOf(bytes.status());
    if (state_ == FileState::kLost) EndKeysWithoutLine({});
    return;
  }
  KeyFile file = ParseKeyFile(given_, file_name_, *std::move(bytes));
  state_ = file.keys.ok() ? FileState::kValid : FileState::kRefused;
  problem_ = MessageOf(file.keys.status());
  if (!file.keys.ok()) return EndKeysWithoutLine(file.lines);
  keys_ = *std::move(file.keys);
}

void KeysInForce::EndKeysWithoutLine(const std::vector<KeyLine>& lines) {
  std::map<std::string_view, std::vector<const KeyLine*>> lines_of_key;
  for (const KeyLine& line : lines) lines_of_key[line.entry.key].push_back(&line);
  for (KeyEntry& entry : keys_) {
    bool has_source = std::ranges::count(given_, entry.key) > 0 && entry == KeyEntry{entry.key};
    for (const KeyLine* line : lines_of_key[entry.key]) {
      has_source |= line->status.ok() && line->entry == entry;
      entry.is_disabled |= line->entry.is_disabled;
    }
    entry.is_disabled |= !has_source;
  }
}

}  // namespace kvasir
