// LibraryView: the files of a library at one moment, and what a request gets from them.
// Thread: any. It never changes, but its index follows the library.
#ifndef KVASIR_LIBRARY_LIBRARY_VIEW_H_
#define KVASIR_LIBRARY_LIBRARY_VIEW_H_

#include <cstdint>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "library/chat_reading.h"
#include "library/document.h"
#include "library/document_files.h"

namespace kvasir {

class DocumentIndex;

// docs/dev/NAMED_PROMPTS.md has the ways from one state to another.
enum class FileState : uint8_t {
  kNew,      // It is being read, and had no text before. Only requests that name it wait.
  kChanged,  // It is being read again. Its old text still wins questions, which wait.
  kMissing,  // It has just vanished, perhaps because an editor saves it. Its questions wait too.
  kProvisional,  // A text that an earlier converter has kept answers, while the first conversion runs.
  kReady,
  kSkipped,  // It wins no question, also while it is tried again.
};

struct LibraryFile {
  bool answers() const { return state == FileState::kReady || state == FileState::kProvisional; }
  bool wins_questions() const { return state != FileState::kNew && state != FileState::kSkipped; }
  bool is_in_first_try() const {
    return state != FileState::kReady && state != FileState::kSkipped;
  }

  DocumentFile file;
  FileState state = FileState::kNew;
  std::shared_ptr<const Document> document = nullptr;  // Only kNew may have none.
};

using LibraryFiles = std::span<const std::shared_ptr<const LibraryFile>>;

struct LibraryChoice {
  enum class Kind : uint8_t {
    kFound,        // `reading` serves, if `files` are still as they were listed.
    kNoMatch,      // `reading` has no text of any document.
    kPending,      // The document is being read. A later view decides.
    kSkipped,      // The path names a skipped file.
    kUnknownPath,  // The path names nothing.
    kFirstScan,    // The first scan has not come far enough.
    kFailed,       // The library cannot answer.
  };

  Kind kind = Kind::kNoMatch;
  std::string reason = {};  // For kPending, kSkipped, kFirstScan and kFailed.
  // For kFound, all that `reading` has text from. For kPending, mostly the awaited one.
  std::vector<std::shared_ptr<const LibraryFile>> files = {};
  ChatReading reading = {};
};

struct LibraryView {
  enum class Phase : uint8_t {
    kFirstScan,  // Only requests that name a file are answered, once there is an index.
    kOpen,
    kFailed,  // The folder is missing or too large, for example. No request is answered.
  };

  // The file with this name, or null.
  std::shared_ptr<const LibraryFile> Find(std::string_view name) const;
  // The files that `path` names: all, those of a subfolder, or one.
  LibraryFiles Within(std::string_view path) const;
  // Chooses among those. A path that names a document always gets a part of it.
  LibraryChoice Choose(std::string_view path, std::span<const std::string> questions) const;
  // Its sources have a sentence of each document with all the words, as far as their names come after
  // `after`, up to `max_count`. REQUIRES: as for DocumentIndex::Search.
  LibraryChoice Search(std::string_view path, const std::set<std::string>& words,
                       std::string_view after, size_t max_count) const;
  size_t Count(FileState state) const;

  Phase phase = Phase::kFirstScan;
  std::string problem = "its folder has not been read yet";  // Why it is not open.
  // A clear has come, and the folder has not been listed since. No document may be prefilled.
  bool awaits_listing = false;
  std::vector<std::shared_ptr<const LibraryFile>> files = {};  // Sorted by name.
  std::shared_ptr<const DocumentIndex> index = nullptr;
  std::vector<std::string> troubles = {};  // As Library::Troubles, without a hang.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_LIBRARY_VIEW_H_
