#include "catalog/renames.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <climits>
#include <filesystem>
#include <map>
#include <vector>

#include "base/strings.h"
#include "hub/adapted_folder.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "io/log.h"
#include "io/text_file.h"
#include "kv/block_hash.h"

namespace kvasir {
namespace {

struct FolderCopies {
  CopySource last;
  std::vector<std::string> copies;
};

std::string RenameNotePath(const std::string& copy, const std::string& folder) {
  return fmt::format("{}.{}.renamed", copy, ToHex(DigestOfText(folder)).substr(0, 16));
}

std::string ReadRenameNote(const std::string& copy, const std::string& folder) {
  return ReadBinary(RenameNotePath(copy, folder), PATH_MAX).value_or("");
}

std::string MoveNotePath(const std::string& folder, const std::string& models_folder) {
  return fmt::format("{}/.moved/{}", models_folder, ToHex(DigestOfText(folder)).substr(0, 16));
}

std::vector<std::filesystem::path> NotesOfMovesTo(const std::string& folder,
                                                  const std::string& models_folder) {
  std::vector<std::filesystem::path> notes = EntriesOf(models_folder + "/.moved");
  std::erase_if(notes, [&](const std::filesystem::path& note) {
    return ReadBinary(note, PATH_MAX).value_or("") != folder;
  });
  return notes;
}

// The whole PATH of PATH:TYPE, with its links not followed.
std::filesystem::path PathBeforeType(const std::string& typed) {
  std::error_code error;
  const std::filesystem::path path =
      std::filesystem::absolute(typed.substr(0, typed.rfind(':')), error);
  return (path / "").lexically_normal().parent_path();
}

// As one of the notes of moves, it follows its target, and goes with that folder's last copy.
std::string LinkNotePath(const std::string& typed, const std::string& models_folder) {
  const std::string type = UpperCase(typed.substr(typed.rfind(':') + 1));
  return MoveNotePath(PathBeforeType(typed).string() + ":" + type, models_folder);
}

int64_t ChangedNs(const std::string& path) {
  struct stat file = {};
  (void)::stat(path.c_str(), &file);
  return file.st_ctim.tv_sec * 1'000'000'000 + file.st_ctim.tv_nsec;
}

// Renaming changes a folder, but not its files. Equal content is not enough: `checkpoint-500` must not
// follow the `best` that was copied from it.
bool WasRenamedAfter(const std::string& folder, int64_t ns) {
  constexpr int64_t kFileClockLagNs = 10'000'000;
  const std::string adapter = AdapterOf(folder);
  return ChangedNs(adapter.empty() ? folder : adapter) + kFileClockLagNs >= ns &&
         std::ranges::none_of(QuantizedCopy::InputsOf(folder), [ns](const std::string& file) {
           return file.ends_with(".safetensors") && ChangedNs(file) > ns;
         });
}

std::map<std::string, FolderCopies> CopiesByFolder(const std::string& models_folder) {
  std::map<std::string, FolderCopies> folders;
  for (const std::filesystem::path& copy_folder : EntriesOf(models_folder + "/quantized")) {
    for (const std::filesystem::path& copy : EntriesOf(copy_folder)) {
      if (copy.extension() != ".gguf") continue;
      for (const CopySource& note : QuantizedCopy::SourcesOf(copy)) {
        FolderCopies& own = folders[note.folder];
        own.copies.push_back(copy);
        if (note.noted_ns >= own.last.noted_ns) own.last = note;
      }
    }
  }
  return folders;
}

}  // namespace

void NoteRenames(const CopySource& source, const std::string& models_folder) {
  if (source.content.empty()) return;
  const std::map<std::string, FolderCopies> folders = CopiesByFolder(models_folder);
  const auto is_its_old_path = [&](const std::string& folder) {
    const auto found = folders.find(folder);
    return found != folders.end() && found->second.last.content == source.content &&
           QuantizedCopy::LacksWeights(folder) &&
           WasRenamedAfter(source.folder, found->second.last.noted_ns);
  };
  const std::filesystem::path label = std::filesystem::path(source.folder).filename();
  for (const auto& [folder, own] : folders) {
    // Under the same label, the copies themselves are handed over (replacement.h).
    if (std::filesystem::path(folder).filename() == label) continue;
    const std::string earlier = ReadRenameNote(own.copies.front(), folder);
    // A copy that has run without its source is a model of its own.
    if (earlier.empty() ? own.last.is_kept || !is_its_old_path(folder) : !is_its_old_path(earlier))
      continue;
    Status status;
    for (const std::string& copy : own.copies)
      status.Update(KeepText(RenameNotePath(copy, folder), source.folder));
    LogLine(status.ok() ? fmt::format("{} has moved to {}, and its name now leads there", folder,
                                      source.folder)
                        : UnrecordedMoveWarning(folder, source.folder, status));
  }
}

std::string RenamedPathOf(const std::string& copy, const std::string& folder) {
  const std::string path = ReadRenameNote(copy, folder);
  return QuantizedCopy::LacksWeights(path) ? "" : path;
}

std::string UnrecordedMoveWarning(const std::string& from, const std::string& to,
                                  const Status& status) {
  return fmt::format("warning: the move of {} to {} could not be recorded: {}", from, to,
                     MessageOf(status));
}

Status NoteMove(const std::string& from, const std::string& to, const std::string& models_folder) {
  Status status;
  for (const std::filesystem::path& note : NotesOfMovesTo(from, models_folder))
    status.Update(KeepText(note, to));
  status.Update(KeepText(MoveNotePath(from, models_folder), to));
  return status;
}

std::string MovedPathOf(const std::string& folder, const std::string& models_folder) {
  return ReadBinary(MoveNotePath(folder, models_folder), PATH_MAX).value_or("");
}

void ForgetMovesTo(const std::string& folder, const std::string& models_folder) {
  for (const std::filesystem::path& note : NotesOfMovesTo(folder, models_folder))
    ::unlink(note.c_str());
}

void NoteLinkTarget(const std::string& typed, const std::string& folder,
                    const std::string& models_folder) {
  const std::string adapter = AdapterOf(folder), note = LinkNotePath(typed, models_folder);
  const std::filesystem::path path = PathBeforeType(typed),
                              target = adapter.empty() ? folder : adapter;
  if (path == target) {
    ::unlink(note.c_str());
  } else if (std::error_code error; std::filesystem::equivalent(path, target, error)) {
    KeepText(note, folder).IgnoreError();
  }
}

std::string LastLinkTargetOf(const std::string& typed, const std::string& models_folder) {
  return ReadBinary(LinkNotePath(typed, models_folder), PATH_MAX).value_or("");
}

void ForgetRename(const std::string& copy, const std::string& folder) {
  const std::filesystem::path copy_folder = std::filesystem::path(copy).parent_path();
  ::unlink(MoveNotePath(folder, copy_folder.parent_path().parent_path()).c_str());
  for (const std::filesystem::path& file : EntriesOf(copy_folder)) {
    if (file.extension() == ".gguf") ::unlink(RenameNotePath(file, folder).c_str());
  }
}

}  // namespace kvasir
