#include "store/node/tombstones.h"

#include <filesystem>
#include <fstream>

#include "store/records/record.h"

namespace kvasir {

std::optional<Tombstone> Tombstone::Parse(std::string_view text) {
  const size_t mark = text.find('@');
  const std::optional<NodeKey> key = NodeKey::Parse(text.substr(0, mark));
  const std::optional<TimeUs> at = ParseRecordTime(text.substr(mark + 1));
  if (!key.has_value() || !at.has_value()) return std::nullopt;
  return Tombstone{*key, *at};
}

Tombstones::Tombstones(const std::string& directory)
    : path_(directory.empty() ? "" : directory + "/tombstones") {
  std::ifstream file(path_);
  for (std::string line; std::getline(file, line); ++line_count_) {
    if (const auto tombstone = Tombstone::Parse(line)) Insert(*tombstone);
  }
}

TimeUs Tombstones::TimeOf(const NodeKey& key) const {
  const auto found = numbers_.find(key);
  return found == numbers_.end() ? -1 : by_number_.at(found->second).at;
}

// A line that cannot be written is learned from the other nodes after a restart. The line end comes
// first, so that a torn line does not spoil the next.
void Tombstones::Add(const Tombstone& tombstone) {
  if (!Insert(tombstone) || path_.empty()) return;
  std::ofstream(path_, std::ios::app) << '\n' << tombstone.Text();
  if (++line_count_ > numbers_.size() + kMaxCount) Compact();
}

bool Tombstones::Insert(const Tombstone& tombstone) {
  if (tombstone.at <= TimeOf(tombstone.key)) return false;
  auto& by_time = tombstone.key.name == BlockHash() ? roots_by_time_ : blocks_by_time_;
  const auto forget = [&](uint64_t number) {
    const Tombstone old = by_number_.extract(number).mapped();
    numbers_.erase(old.key);
    by_time.erase({old.at, number});
  };
  if (numbers_.contains(tombstone.key)) forget(numbers_.at(tombstone.key));
  if (by_time.size() == kMaxCount) {
    if (tombstone.at <= by_time.begin()->first) return false;
    forget(by_time.begin()->second);
  }
  numbers_[tombstone.key] = ++last_number_;
  by_number_[last_number_] = tombstone;
  by_time.emplace(tombstone.at, last_number_);
  return true;
}

void Tombstones::Compact() {
  std::ofstream file(path_ + ".new");
  for (const auto& [number, tombstone] : by_number_) file << '\n' << tombstone.Text();
  std::error_code ignored;
  if (file.flush()) std::filesystem::rename(path_ + ".new", path_, ignored);
  line_count_ = by_number_.size();
}

std::vector<std::string> Tombstones::After(uint64_t* cursor) const {
  std::vector<std::string> texts;
  for (auto each = by_number_.upper_bound(*cursor);
       each != by_number_.end() && texts.size() < kPageCount; ++each) {
    texts.push_back(each->second.Text());
    *cursor = each->first;
  }
  return texts;
}

}  // namespace kvasir
