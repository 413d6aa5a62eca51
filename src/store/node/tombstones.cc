#include "store/node/tombstones.h"

#include <absl/container/btree_set.h>
#include <fcntl.h>
#include <sys/stat.h>
#include <sys/statvfs.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <deque>
#include <fstream>
#include <system_error>
#include <utility>

#include "io/descriptor.h"
#include "io/kept_files.h"
#include "store/records/record.h"

namespace kvasir {
namespace {

// Tops up the space behind the end of a file, from at most a sixteenth of the free space.
// Unlike a DiskReserve, this space outlasts the process, and no other writer can take it.
void ReserveBehindEnd(int file) {
  constexpr int64_t kMaxBytes = 4 << 20;
  struct stat status {};
  if (::fstat(file, &status) != 0 || status.st_blocks * 512 - status.st_size >= kMaxBytes / 2)
    return;
  struct statvfs disk {};
  if (::fstatvfs(file, &disk) != 0) return;
  const auto share = static_cast<int64_t>(disk.f_bavail * disk.f_frsize / 16);
  ::fallocate(file, FALLOC_FL_KEEP_SIZE, status.st_size, std::min(share, kMaxBytes));
}

// The line end comes first, so that a torn line does not spoil the next.
std::string LineOf(const Tombstone& tombstone) { return '\n' + tombstone.Text(); }

struct AppendedLines {
  size_t count = 0;
  std::string failure = {};  // Why the other lines are not written.
};

AppendedLines AppendLines(const FolderDisk& disk, const std::string& path,
                          const std::vector<std::string>& lines) {
  const auto failure = [](size_t count, int error) {
    return AppendedLines{count, std::generic_category().message(error)};
  };
  if (disk.IsUnmounted()) return {0, kUnmountedDisk};
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0600));
  if (file.get() < 0) return failure(0, errno);
  for (size_t i = 0; i < lines.size(); ++i) {
    const ssize_t written = ::write(file.get(), lines[i].data(), lines[i].size());
    if (written != std::ssize(lines[i])) return failure(i, written < 0 ? errno : ENOSPC);
  }
  ReserveBehindEnd(file.get());
  return {lines.size()};
}

}  // namespace

// Each tombstone is stored once, and B-trees order pointers to it: about 112 bytes in all.
struct Tombstones::Table {
  struct Row : Tombstone {
    uint64_t number = 0;  // Counts the calls of Add.
  };
  struct ByKey {
    bool operator()(const Row* a, const Row* b) const { return a->key < b->key; }
  };
  struct ByNumber {
    bool operator()(const Row* a, const Row* b) const { return a->number < b->number; }
  };
  struct ByTime {
    bool operator()(const Row* a, const Row* b) const {
      return std::pair(a->at, a->number) < std::pair(b->at, b->number);
    }
  };

  Row* Find(const NodeKey& key) const {
    Row wanted = {{key}};
    const auto found = by_key.find(&wanted);
    return found == by_key.end() ? nullptr : *found;
  }
  auto FirstAfter(uint64_t number) const {
    Row wanted = {{}, number};
    return by_number.upper_bound(&wanted);
  }

  std::deque<Row> rows;
  absl::btree_set<Row*, ByKey> by_key;
  absl::btree_set<Row*, ByNumber> by_number;
  absl::btree_set<Row*, ByTime> roots_by_time, blocks_by_time;
};

std::optional<Tombstone> Tombstone::Parse(std::string_view text) {
  const size_t mark = text.find('@');
  const std::optional<NodeKey> key = NodeKey::Parse(text.substr(0, mark));
  const std::optional<TimeUs> at = ParseRecordTime(text.substr(mark + 1));
  if (!key.has_value() || !at.has_value()) return std::nullopt;
  return Tombstone{*key, *at};
}

Tombstones::Tombstones(const std::string& directory, std::shared_ptr<DiskCalls> calls)
    : calls_(std::move(calls)),
      disk_(FolderDisk::Of(directory)),
      path_(directory.empty() ? "" : directory + "/" + kept_files::kTombstones),
      table_(std::make_unique<Table>()) {
  if (path_.empty()) return;
  std::ifstream file(path_);
  for (std::string line; std::getline(file, line); ++line_count_) {
    if (const auto tombstone = Tombstone::Parse(line)) Add(*tombstone);
  }
  saved_number_ = last_number_;
  Append().IgnoreError();  // This only fills the reserve.
}

Tombstones::~Tombstones() = default;

TimeUs Tombstones::TimeOf(const NodeKey& key) const {
  const Table::Row* const row = table_->Find(key);
  return row == nullptr ? kNoTombstone : row->at;
}

void Tombstones::Add(const Tombstone& tombstone) {
  auto& by_time =
      tombstone.key.name == BlockHash() ? table_->roots_by_time : table_->blocks_by_time;
  // It takes the row of its key, or else that of the earliest tombstone if there is no room.
  Table::Row* row = table_->Find(tombstone.key);
  if (row == nullptr && by_time.size() == kMaxCount) row = *by_time.begin();
  if (row == nullptr) {
    row = &table_->rows.emplace_back();
  } else {
    if (tombstone.at <= row->at) return;
    table_->by_key.erase(row);
    table_->by_number.erase(row);
    by_time.erase(row);
  }
  *row = {tombstone, ++last_number_};
  table_->by_key.insert(row);
  table_->by_number.insert(row);
  by_time.insert(row);
}

Status Tombstones::Save() {
  if (path_.empty() || saved_number_ == last_number_) return OkStatus();
  if (line_count_ > table_->rows.size() + kMaxCount) Compact();
  return Append();
}

Status Tombstones::Append() { return AppendRows(path_, &saved_number_, &line_count_); }

// Writes the rows after the number `last_written`, a page at a time, and advances both counters.
Status Tombstones::AppendRows(const std::string& path, uint64_t* last_written, size_t* line_count) {
  auto row = table_->FirstAfter(*last_written);
  do {
    std::vector<std::string> lines;
    for (auto next = row; next != table_->by_number.end() && lines.size() < kCountPerPage; ++next)
      lines.push_back(LineOf(**next));
    const std::optional<AppendedLines> appended = calls_->Ask(
        [disk = disk_, path, lines = std::move(lines)] { return AppendLines(disk, path, lines); });
    if (!appended.has_value()) return Internal("cannot write {}: the disk does not answer", path);
    for (size_t i = 0; i < appended->count; ++i, ++row) *last_written = (*row)->number;
    *line_count += appended->count;
    if (!appended->failure.empty()) return Internal("cannot write {}: {}", path, appended->failure);
  } while (row != table_->by_number.end());
  return OkStatus();
}

// If the disk has no room for a second file, the first one grows until the next try.
void Tombstones::Compact() {
  const std::string new_path = path_ + ".new";
  const auto remove_new = [new_path] { return ::unlink(new_path.c_str()); };
  const auto replace = [new_path, path = path_] {
    return ::rename(new_path.c_str(), path.c_str());
  };
  uint64_t last_written = 0;
  size_t line_count = 0;
  if (calls_->Ask(remove_new).has_value() &&
      AppendRows(new_path, &last_written, &line_count).ok() && calls_->Ask(replace) == 0) {
    saved_number_ = last_number_;
  } else {
    calls_->Ask(remove_new);
  }
  line_count_ = table_->rows.size();
}

std::vector<std::string> Tombstones::After(uint64_t* cursor) const {
  std::vector<std::string> texts;
  for (auto row = table_->FirstAfter(*cursor);
       row != table_->by_number.end() && texts.size() < kCountPerPage; ++row) {
    texts.push_back((*row)->Text());
    *cursor = (*row)->number;
  }
  return texts;
}

}  // namespace kvasir
