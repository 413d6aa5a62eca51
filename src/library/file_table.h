// FileTable: the state of each file of a library, and the work that it waits for.
//
// It decides, and does no I/O: the Library tells it what a listing, a read or a conversion has found.
// Invariant: a file answers only with a document that was made from the bytes that it had when it was
//            last listed.
// Thread:    one. docs/dev/NAMED_PROMPTS.md has the states.
#ifndef KVASIR_LIBRARY_FILE_TABLE_H_
#define KVASIR_LIBRARY_FILE_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "library/conversion.h"
#include "library/library_view.h"

namespace kvasir {

class FileTable {
 public:
  // An editor may empty or remove a file before it writes. So a document's change counts after this time.
  static constexpr TimeUs kSettleUs = 200'000;

  struct Entry {
    std::shared_ptr<const LibraryFile> shown;
    std::optional<size_t> hash_of_bytes = std::nullopt;  // As last read.
    FileState state_of_bytes = FileState::kNew;  // It returns if a read finds the same bytes.
    TimeUs read_at = kNever;
    TimeUs convert_at = kNever;  // It stays set while the conversion runs.
    std::unique_ptr<Conversion> conversion = nullptr;
    GrowingPause retry_pause{10'000'000, 86'400'000'000};
    bool is_wanted = false;       // A request waits for it.
    std::string disk_fault = {};  // Why the last read has failed, if its questions wait for that.
  };
  // What has happened since TakeChanges was last called.
  struct Changes {
    bool any = false;
    Documents dropped = {};  // No file has them any more.
    Documents retired = {};  // They have stopped answering.
    bool drops_conversion = false;
    Documents made = {};
  };

  // REQUIRES: `files` are sorted by name and path.
  void TakeListing(std::vector<DocumentFile> files, TimeUs now);
  // The file may have changed, so it stops answering until it is read again.
  void Doubt(Entry& entry, TimeUs now);
  // True if a read has found the same bytes as before, so that the document stays.
  bool KeepIfEqual(Entry& entry, size_t hash_of_bytes);
  // Takes what DocumentMaker::Find has made from other bytes.
  void TakeFound(Entry& entry, size_t hash_of_bytes, const MadeDocument& made, TimeUs now);
  // For a file that cannot be read.
  void Skip(Entry& entry, std::string problem, bool may_pass, TimeUs now);
  // REQUIRES: its conversion has ended.
  void TakeConverted(Entry& entry, TimeUs now);

  Changes TakeChanges();
  Entry* Find(const std::string& name);  // Null if there is none.
  std::vector<Entry>& entries() { return entries_; }
  const std::vector<Entry>& entries() const { return entries_; }
  Documents IndexedDocuments() const;  // Those that win questions.
  uint64_t text_bytes() const { return text_bytes_; }

 private:
  void DropConversion(Entry& entry);
  void DropDocument(const Entry& entry);
  bool StaysUnlisted(Entry& entry, TimeUs now);
  void Show(Entry& entry, LibraryFile next);
  void Settle(Entry& entry, FileState state, std::shared_ptr<const Document> document);

  std::vector<Entry> entries_;  // Sorted by name and path.
  uint64_t text_bytes_ = 0;
  Changes changes_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_FILE_TABLE_H_
