#include "store/records/erasure_notes.h"

#include <fcntl.h>
#include <fmt/core.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "io/descriptor.h"
#include "io/kept_files.h"

namespace kvasir {
namespace {

constexpr std::string_view kErasureNoteStart = kept_files::kErasureNoteStart;

std::string ErasureFlagPath(const std::string& directory) {
  return directory + "/" + kept_files::kErasuresWait;
}

bool HasErasureFlag(const std::string& directory) {
  return !directory.empty() && ::access(ErasureFlagPath(directory).c_str(), F_OK) == 0;
}

std::string ErasureNotePath(const std::string& directory, const Record& tombstone) {
  std::string line = tombstone.Encode();
  line.pop_back();
  std::ranges::replace(line, ' ', '-');
  return fmt::format("{}/{}{}", directory, kErasureNoteStart, line);
}

void CreateEmptyFile(const std::string& path) {
  const Descriptor file(::open(path.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
}

std::vector<Record> ListErasureNotes(const std::string& directory) {
  std::vector<Record> tombstones;
  std::error_code error;
  for (std::filesystem::directory_iterator file(directory, error), end; !error && file != end;
       file.increment(error)) {
    std::string name = file->path().filename();
    if (!name.starts_with(kErasureNoteStart)) continue;
    std::ranges::replace(name, '-', ' ');
    if (auto tombstone = Record::Decode(name.substr(kErasureNoteStart.size()) + '\n'))
      tombstones.push_back(*std::move(tombstone));
  }
  return tombstones;
}

}  // namespace

void NoteErasure(const std::string& directory, const Record& tombstone) {
  if (directory.empty()) return;
  CreateEmptyFile(ErasureNotePath(directory, tombstone));
  CreateEmptyFile(ErasureFlagPath(directory));
}

std::vector<Record> NotedErasures(const std::string& directory) {
  return HasErasureFlag(directory) ? ListErasureNotes(directory) : std::vector<Record>();
}

void RemoveErasureNote(const std::string& directory, const Record& tombstone) {
  if (!HasErasureFlag(directory)) return;
  bool has_others = false;
  for (const Record& noted : ListErasureNotes(directory)) {
    if (noted.name == tombstone.name && noted.stamp <= tombstone.stamp) {
      ::unlink(ErasureNotePath(directory, noted).c_str());
    } else {
      has_others = true;
    }
  }
  if (has_others) return;
  ::unlink(ErasureFlagPath(directory).c_str());
  // Another process may have added a note meanwhile.
  if (!ListErasureNotes(directory).empty()) CreateEmptyFile(ErasureFlagPath(directory));
}

}  // namespace kvasir
