// Library: the documents of one folder, kept in step with their files (docs/dev/NAMED_PROMPTS.md).
//
// Invariant: once a scan has seen that a file has changed or vanished, its old text is never chosen.
//            The other documents go on answering while the next index is built.
// Thread:    any. Scan may hang with the folder's disk, and delays no other call.
#ifndef KVASIR_LIBRARY_LIBRARY_H_
#define KVASIR_LIBRARY_LIBRARY_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "base/mutex.h"
#include "base/status.h"
#include "io/folder_disk.h"
#include "library/document_files.h"
#include "library/document_index.h"
#include "library/known_cuts.h"
#include "library/parts.h"
#include "library/prompt_folder.h"

namespace kvasir {

// What a library has at one moment. It never changes.
struct LibraryView {
  // The documents that `path` names, with the skipped ones: all, those of a subfolder, or one.
  std::span<const std::shared_ptr<const Document>> Within(std::string_view path) const;
  // Chooses among those. nullopt: none matches. A path that names a document always gets a part of it.
  // REQUIRES: `index` is set.
  StatusOr<std::optional<ChosenPart>> Choose(std::string_view path,
                                             std::span<const std::string> questions) const;
  size_t CountSkipped() const;

  Documents documents = {};
  // It may also have documents that are gone since. Null while no question can be answered.
  std::shared_ptr<const DocumentIndex> index = nullptr;
  std::string problem = "its folder has not been read yet";  // Why `index` is null.
  bool has_failed = false;  // Otherwise a missing index is still being made.
};

class Library {
 public:
  static constexpr uint64_t kMaxBytes = 256'000'000;  // Of text.

  struct Options {
    std::string folder;
    std::vector<std::string> excluded_paths = {};  // As for ListDocumentFiles.
    PromptFolder converted = {"", ""};
    uint32_t max_part_tokens = 0;
    SizeOfText count_tokens = nullptr;
    // Names the release and the tokenizer. What another edition has kept is not used.
    std::string edition = {};
    // For warnings.
    std::function<void(const std::string& line)> log = [](const std::string&) {};
  };

  explicit Library(Options options) : options_(std::move(options)) {}

  // Lists the folder, and reads some of what has changed. Only one thread may call it at a time.
  // Returns the pause until the next scan, which keeps an idle library below a hundredth of a core.
  TimeUs Scan() KV_EXCLUDES(mutex_);
  // Ends a running Scan soon, unless its disk hangs. Later ones do nothing, and none calls
  // `count_tokens` any more.
  void Stop() KV_EXCLUDES(counting_mutex_);

  std::shared_ptr<const LibraryView> view() const KV_EXCLUDES(mutex_);

 private:
  struct Entry {
    DocumentFile file;
    std::shared_ptr<const Document> document;  // Null until the file is read.
    TimeUs retry_at = kNever;  // After a fault that may pass, such as a missing converter.
    GrowingPause pause{10'000'000, 86'400'000'000};
  };

  bool Take(std::vector<DocumentFile> files);
  bool TakeUnchanged(std::vector<DocumentFile> files);
  StatusOr<bool> ReadChanged();
  Status Index();
  std::string NameOfCuts() const;
  void Read(Entry& entry) const;
  void Publish(std::shared_ptr<const DocumentIndex> index) KV_EXCLUDES(mutex_);
  void Fail(const Status& status);

  const Options options_;
  std::atomic<bool> stops_{false};
  mutable Mutex counting_mutex_;    // Held during `count_tokens`.
  std::optional<FolderDisk> disk_;  // These five belong to Scan.
  KnownCuts known_cuts_;            // From the last start, until the first index.
  std::vector<Entry> entries_;      // Sorted by name.
  size_t problem_count_ = 0;        // Among the files that were read for the next index.
  bool is_indexed_ = false;         // The view has the outcome for all files of the last listing.
  mutable Mutex mutex_;
  std::shared_ptr<const LibraryView> view_ KV_GUARDED_BY(mutex_) = std::make_shared<LibraryView>();
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_LIBRARY_H_
