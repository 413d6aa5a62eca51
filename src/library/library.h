// Library: the documents of one folder, kept in step with their files (docs/dev/NAMED_PROMPTS.md).
//
// Each turn lists the folder if that is due, reads the files that have changed, starts and collects
// their conversions, updates the index, and publishes a LibraryView.
// Invariant: a view is as of the last listing. Before a request uses a document, it must check the file
//            with IsReadableAsListed, and call Doubt if that fails.
// Thread:    one calls Turn and Close, which may hang with a disk. Any may call the others, which never do.
#ifndef KVASIR_LIBRARY_LIBRARY_H_
#define KVASIR_LIBRARY_LIBRARY_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "library/document_maker.h"
#include "library/file_table.h"
#include "library/kept_index.h"
#include "library/library_folder.h"
#include "library/library_view.h"
#include "library/retired_documents.h"
#include "library/text_cache.h"

namespace kvasir {

class Library {
 public:
  static constexpr uint64_t kMaxBytes = 256'000'000;  // Of text.
  // A conversion that lasts this long no longer holds up the first scan, and counts as a trouble.
  static constexpr TimeUs kSlowConversionUs = 10'000'000;

  struct Options {
    std::string folder;
    std::vector<std::string> excluded_paths = {};  // Files to leave out, and folders to refuse.
    TextCache converted = {{"", ""}, ""};
    uint32_t max_part_tokens = 0;
    SizeOfText count_tokens = nullptr;
    // Names the release and the tokenizer. What another edition has kept is not used.
    std::string edition = {};
    // For warnings.
    std::function<void(const std::string& line)> log = [](const std::string&) {};
    std::shared_ptr<const Clock> clock = std::make_shared<SteadyClock>();
  };
  // Stands for a listing that begins after the call that has returned it.
  using Ticket = uint64_t;

  explicit Library(Options options);

  // Returns the pause until the next turn.
  TimeUs Turn() KV_EXCLUDES(mutex_);
  // Ends a running Turn soon, unless its disk hangs. Later ones do nothing, and `count_tokens` is not
  // called any more.
  void Stop();
  // Ends the conversions, and saves the index. REQUIRES: Stop.
  void Close();

  std::shared_ptr<const LibraryView> view() const KV_EXCLUDES(mutex_);
  bool hangs() const { return folder_.hangs(); }
  // What an operator should know although the library may answer: a hanging disk, slow converters and
  // missing packages. Each continues a sentence that begins with the library's name.
  // `has_seen_hang`: a call of the caller's own to the folder hangs.
  std::vector<std::string> Troubles(bool has_seen_hang = false) const;

  // This file of a view has changed since, or cannot be read. A later view has another in its place.
  void Doubt(std::shared_ptr<const LibraryFile> file) KV_EXCLUDES(mutex_);
  // A request waits for this file, so it is read and converted before the others.
  void Want(const std::string& name) KV_EXCLUDES(mutex_);
  Ticket AskForListing() KV_EXCLUDES(mutex_);
  // The same for a clear. It forgets all old texts, and sets `awaits_listing` in the view.
  Ticket Clear() KV_EXCLUDES(mutex_);
  // Whether the view has the outcome of that listing.
  bool HasListed(Ticket ticket) const KV_EXCLUDES(mutex_);
  // For an answer that fails over: the documents that have answered under this name, now or a while ago.
  Documents VersionsOf(std::string_view name) const KV_EXCLUDES(mutex_);
  uint64_t clear_count() const { return clear_count_.load(); }
  // Whether this document is an old text that a clear has erased. It is cheap unless a clear has come
  // since that count.
  bool HasErased(const Document& document, uint64_t clear_count) const KV_EXCLUDES(mutex_);

 private:
  using Entry = FileTable::Entry;

  void TakeRequests() KV_EXCLUDES(mutex_);
  void List() KV_EXCLUDES(mutex_);
  bool ReadDueFiles();
  void Read(Entry& entry);
  TimeUs TendConversions();
  void NoteChanges(bool has_read_all) KV_EXCLUDES(mutex_);
  void LogProblemOf(const Document& document);
  void TendIndex(bool has_read_all);
  void Tidy();
  bool MaySaveIndex() const;
  bool HasEndedFirstScan() const;
  std::string Failure() const;
  std::vector<std::string> TroublesOfFiles() const;
  void Publish() KV_EXCLUDES(mutex_);

  const Options options_;
  const Clock& clock_ = *options_.clock;
  const std::shared_ptr<DocumentMaker> maker_;
  std::atomic<bool> stops_{false};
  std::atomic<uint64_t> clear_count_{0};

  // These belong to Turn.
  LibraryFolder folder_;
  FileTable table_;
  KeptIndex index_;
  std::optional<KnownCuts> known_cuts_;  // From the last start. Empty after the first index.
  std::string fault_;                    // Why the last listing or indexing failed; else empty.
  std::vector<std::string> slow_names_;  // The files whose conversions are slow.
  bool is_open_ = false;
  bool is_indexed_ = false;              // The index has the documents of the table.
  bool is_published_ = false;            // The view shows all of these members.
  std::set<std::string> dropped_texts_;  // Kept ones, which may have become useless.
  bool has_stray_texts_ = false;  // A conversion may have kept a text that no file has taken.
  bool has_tidied_ = false;
  size_t logged_count_ = 0;  // Since the last moment at which all files were read.
  TimeUs publishes_at_ = 0;
  Ticket tried_ticket_ = 0,
         listed_ticket_ = 0;  // The last listing's, and the last successful one's.

  mutable Mutex mutex_;
  std::shared_ptr<const LibraryView> view_ KV_GUARDED_BY(mutex_) = std::make_shared<LibraryView>();
  std::set<std::shared_ptr<const LibraryFile>> doubted_ KV_GUARDED_BY(mutex_);
  std::set<std::string> wanted_ KV_GUARDED_BY(mutex_);
  RetiredDocuments retired_ KV_GUARDED_BY(mutex_);
  Ticket last_ticket_ KV_GUARDED_BY(mutex_) = 0;
  Ticket clear_ticket_ KV_GUARDED_BY(mutex_) = 0;
  Ticket published_ticket_ KV_GUARDED_BY(mutex_) = 0;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_LIBRARY_H_
