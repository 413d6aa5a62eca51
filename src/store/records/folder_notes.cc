#include "store/records/folder_notes.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <span>

#include "io/file_lock.h"
#include "io/folder_disk.h"
#include "io/log.h"
#include "io/text_file.h"
#include "kv/block_hash.h"
#include "store/records/record_table.h"

namespace kvasir {
namespace {

// A note's time is the last one at which its folder was known to be there.
bool IsOldNote(const std::string& note) {
  std::error_code error;
  const auto age =
      std::filesystem::file_time_type::clock::now() - std::filesystem::last_write_time(note, error);
  return !error && age >= std::chrono::microseconds(kRecordLifeUs) && !IsFolderNoteClaimed(note);
}

enum class FolderState : uint8_t { kThere, kMissing, kUnmounted };

// A folder on a disk that hangs counts as there, so that its note stays.
FolderState StateOfFolder(const std::string& folder) {
  if (FolderDisk::Probe(folder).hangs()) return FolderState::kThere;
  if (FolderDisk::Of(folder).IsUnmounted()) return FolderState::kUnmounted;
  return ::access(folder.c_str(), F_OK) == 0 ? FolderState::kThere : FolderState::kMissing;
}

}  // namespace

std::shared_ptr<Descriptor> NoteFolder(const std::string& notes, const std::string& folder) {
  std::error_code error;
  const std::string path = std::filesystem::absolute(folder, error);
  if (error || EnsurePrivateFolder(FolderDisk::Of(notes)) != 0) return nullptr;
  const std::string name =
      ToHex(DigestOf(std::as_bytes(std::span(path)))).substr(0, kRecordNameDigits);
  const auto release = [](Descriptor* file) {
    ::futimens(file->get(), nullptr);
    delete file;
  };
  std::shared_ptr<Descriptor> note(
      new Descriptor(
          ::open((notes + "/" + name).c_str(), O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600)),
      release);
  ClaimByte(note->get(), 0);
  // Each process writes the same bytes, so readers find the note either empty or whole.
  if (::pwrite(note->get(), path.data(), path.size(), 0) != std::ssize(path)) return nullptr;
  ::fsync(note->get());
  return note;
}

bool IsFolderNoteClaimed(const std::string& note) {
  if (note.empty()) return false;
  const Descriptor file(::open(note.c_str(), O_RDONLY | O_CLOEXEC));
  return UseOfByte(file.get(), 0) == FileUse::kUsed;
}

std::map<std::string, std::string> ReadFolderNotes(const std::string& notes) {
  constexpr size_t kMaxPathBytes = 4096;
  std::map<std::string, std::string> found;
  std::error_code error;
  for (std::filesystem::directory_iterator file(notes, error), end; !error && file != end;
       file.increment(error)) {
    const std::string note = file->path();
    const std::string folder = ReadBinary(note, kMaxPathBytes).value_or("");
    if (!folder.starts_with('/')) continue;
    const FolderState state =
        IsFolderNoteClaimed(note) ? FolderState::kThere : StateOfFolder(folder);
    if (state == FolderState::kThere) {
      ::utimensat(AT_FDCWD, note.c_str(), nullptr, 0);
    } else if (IsOldNote(note)) {
      ::unlink(note.c_str());
      continue;
    }
    if (state == FolderState::kUnmounted)
      LogOnce(fmt::format("{} was used earlier, and {}. If it is gone for good, delete {}", folder,
                          kUnmountedDisk, note));
    found[folder] = note;
  }
  return found;
}

}  // namespace kvasir
