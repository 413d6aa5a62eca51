#include "store/records/folder_notes.h"

#include <fcntl.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <span>

#include "io/file_lock.h"
#include "io/private_folder.h"
#include "io/text_file.h"
#include "kv/block_hash.h"
#include "store/records/record_table.h"

namespace kvasir {
namespace {

bool HasOutlivedItsUse(const std::string& note, const std::string& folder) {
  if (IsFolderNoteClaimed(note) || FolderDisk::Of(folder).IsUnmounted()) return false;
  std::error_code error;
  if (!std::filesystem::exists(folder, error)) return !error;
  // A recent note stays even if its table is empty, because its server may be starting right now.
  const auto age =
      std::filesystem::file_time_type::clock::now() - std::filesystem::last_write_time(note, error);
  return !error && age >= std::chrono::microseconds(kRecordLifeUs) &&
         RecordTable({folder}).IsSpent();
}

}  // namespace

std::unique_ptr<Descriptor> NoteFolder(const std::string& notes, const std::string& folder) {
  std::error_code error;
  const std::string path = std::filesystem::absolute(folder, error);
  if (error || EnsurePrivateFolder(FolderDisk::Of(notes)) != 0) return nullptr;
  const std::string name =
      ToHex(DigestOf(std::as_bytes(std::span(path)))).substr(0, kRecordNameDigits);
  auto note = std::make_unique<Descriptor>(
      ::open((notes + "/" + name).c_str(), O_RDWR | O_CREAT | O_CLOEXEC | O_NOFOLLOW, 0600));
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
    if (HasOutlivedItsUse(note, folder)) {
      ::unlink(note.c_str());
    } else {
      found[folder] = note;
    }
  }
  return found;
}

}  // namespace kvasir
