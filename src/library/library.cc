#include "library/library.h"

#include <malloc.h>

#include <algorithm>
#include <utility>

#include "base/control_characters.h"
#include "base/counted.h"
#include "io/folder_disk.h"

namespace kvasir {
namespace {

// A library with a thousand pictures must not fill the log. GET /v1/documents has them all.
constexpr size_t kMaxLoggedProblems = 10;
constexpr TimeUs kShortestTurnPauseUs = 1'000, kIdleTurnPauseUs = 200'000;
// After so much reading, the turn goes on, so that the files that were read can answer.
constexpr TimeUs kMaxReadingUs = 300'000;
// Conversions may end hundreds of times a second, and a view costs time for each file.
constexpr TimeUs kPublishFactor = 10;

// Counts the running conversions of one kind. One that has lasted for a second makes room for another,
// so that it delays only its own file. The total is limited because each may take 2 GiB.
class ConversionSlots {
 public:
  ConversionSlots(size_t max_young_count, size_t max_count)
      : max_young_count_(max_young_count), max_count_(max_count) {}

  void Add(TimeUs age_us) {
    constexpr TimeUs kYoungUs = 1'000'000;
    ++count_;
    if (age_us < kYoungUs) ++young_count_;
  }
  bool has_room() const { return young_count_ < max_young_count_ && count_ < max_count_; }

 private:
  const size_t max_young_count_, max_count_;
  size_t young_count_ = 0, count_ = 0;
};

// The requests for such a file wait, so it goes first.
bool IsAwaited(const FileTable::Entry& entry) {
  return entry.is_wanted || entry.shown->state == FileState::kChanged;
}

}  // namespace

Library::Library(Options options)
    : options_(std::move(options)),
      maker_(std::make_shared<DocumentMaker>(options_.converted, options_.max_part_tokens,
                                             options_.count_tokens)),
      folder_(options_.folder, options_.excluded_paths, clock_),
      index_(options_.converted, fmt::format("{} {}", options_.edition, options_.max_part_tokens)) {
}

void Library::Stop() {
  stops_.store(true);
  maker_->Stop();
}

void Library::Close() {
  for (Entry& entry : table_.entries()) entry.conversion = nullptr;
  if (MaySaveIndex()) index_.Save();
}

TimeUs Library::Turn() {
  if (stops_.load()) return kIdleTurnPauseUs;
  if (!known_cuts_.has_value()) known_cuts_ = index_.FindCuts();
  TakeRequests();
  if (folder_.IsListingDue()) List();
  const bool has_read_all = fault_.empty() && ReadDueFiles();
  const TimeUs pause_us = fault_.empty() ? TendConversions() : kIdleTurnPauseUs;
  if (stops_.load()) return kIdleTurnPauseUs;
  NoteChanges(has_read_all);
  if (const TimeUs start = clock_.Now(); start >= publishes_at_) {
    if (Failure().empty()) TendIndex(has_read_all);
    if (stops_.load()) return kIdleTurnPauseUs;
    Publish();
    const TimeUs end = clock_.Now();
    publishes_at_ = end + std::min(kPublishFactor * (end - start), kIdleTurnPauseUs);
  }
  return fault_.empty() && !has_read_all ? 0 : pause_us;
}

void Library::TakeRequests() {
  MutexLock lock(mutex_);
  if (last_ticket_ > tried_ticket_ || !doubted_.empty()) folder_.SuspectChange();
  for (const std::shared_ptr<const LibraryFile>& file : std::exchange(doubted_, {})) {
    Entry* const entry = table_.Find(file->file.name);
    if (entry == nullptr || entry->shown != file) continue;
    table_.Doubt(*entry, clock_.Now());
    entry->is_wanted = true;
  }
  for (const std::string& name : std::exchange(wanted_, {})) {
    if (Entry* const entry = table_.Find(name)) entry->is_wanted = entry->shown->is_in_first_try();
  }
}

// After a failure, the files keep their documents and their kept texts, and wait for the folder.
void Library::List() {
  {
    MutexLock lock(mutex_);
    tried_ticket_ = last_ticket_;
  }
  StatusOr<std::vector<DocumentFile>> files = folder_.List();
  const std::string fault(MessageOf(files.status()));
  if (std::exchange(fault_, fault) != fault) is_published_ = false;
  if (!files.ok()) return;
  table_.TakeListing(*std::move(files), clock_.Now());
  if (std::exchange(listed_ticket_, tried_ticket_) != tried_ticket_ && view()->awaits_listing)
    is_published_ = false;
}

// Returns false if it has left some for the next turn.
bool Library::ReadDueFiles() {
  const TimeUs now = clock_.Now();
  for (const bool is_wanted : {true, false}) {
    for (Entry& entry : table_.entries()) {
      if (entry.read_at > now || entry.is_wanted != is_wanted) continue;
      if (stops_.load() || clock_.Now() > now + kMaxReadingUs) return false;
      Read(entry);
      if (!fault_.empty()) return false;
    }
  }
  return true;
}

void Library::Read(Entry& entry) {
  const std::shared_ptr<const LibraryFile> shown = entry.shown;
  const DocumentFile& file = shown->file;
  if (shown->state == FileState::kMissing) return folder_.SuspectChange();
  if (!file.problem.empty())
    return table_.Skip(entry, file.problem, /*may_pass=*/false, clock_.Now());
  // A library that is too large reads only what may make it smaller.
  if (table_.text_bytes() > kMaxBytes && !shown->wins_questions()) return;
  const auto [bytes, is_as_listed] = folder_.Read(file);
  // In the first scan, any question may be for this file. The next listing ends the fault.
  if (!is_open_ && absl::IsUnavailable(bytes.status())) {
    fault_ = fmt::format("{}: {}; repair its disk, or remove the file",
                         WithEscapedControls(file.path), MessageOf(bytes.status()));
    is_published_ = false;
    return;
  }
  // A file that grows all the time must not hold up the first scan. Requests check it anyway.
  // After a fault of the disk, the document waits too, so that no other one gets its questions.
  const bool waits_for_disk = shown->wins_questions() && absl::IsUnavailable(bytes.status());
  const std::string disk_fault(waits_for_disk ? MessageOf(bytes.status()) : "");
  if (entry.disk_fault != disk_fault) is_published_ = false;
  entry.disk_fault = disk_fault;
  const bool must_wait =
      waits_for_disk || (!is_as_listed && (shown->wins_questions() || !bytes.ok()));
  if (must_wait) {
    folder_.SuspectChange();
    entry.read_at = clock_.Now() + FileTable::kSettleUs;
    return;
  }
  if (!bytes.ok()) {
    const bool may_pass = bytes.status().code() != StatusCode::kInvalidArgument;
    return table_.Skip(entry, std::string(MessageOf(bytes.status())), may_pass, clock_.Now());
  }
  const size_t hash = HashOfFile(*bytes);
  if (table_.KeepIfEqual(entry, hash)) return;
  table_.TakeFound(entry, hash, maker_->Find(file.name, *bytes, *known_cuts_), clock_.Now());
}

// Collects the conversions that have ended, and starts others. Returns the pause until the next turn.
TimeUs Library::TendConversions() {
  const TimeUs now = clock_.Now();
  ConversionSlots first_tries(2, 8), edits(2, 4), retries(1, 4);
  const auto slots_of = [&](const Entry& entry) -> ConversionSlots& {
    if (entry.shown->state == FileState::kChanged) return edits;
    return entry.shown->is_in_first_try() ? first_tries : retries;
  };
  std::vector<Entry*> waiting;
  std::vector<std::string> slow_names;
  TimeUs least_age_us = kNever;
  for (Entry& entry : table_.entries()) {
    if (entry.convert_at > now) continue;
    // A file that is to be read again may have other bytes by now.
    const bool is_read = entry.read_at == kNever;
    if (entry.conversion == nullptr) {
      if (is_read) waiting.push_back(&entry);
    } else if (!entry.conversion->has_ended()) {
      const TimeUs age_us = now - entry.conversion->begun_at();
      slots_of(entry).Add(age_us);
      least_age_us = std::min(least_age_us, age_us);
      if (age_us >= kSlowConversionUs) slow_names.push_back(entry.shown->file.name);
    } else if (is_read) {
      table_.TakeConverted(entry, now);
    }
  }
  if (std::exchange(slow_names_, slow_names) != slow_names) is_published_ = false;
  if (table_.text_bytes() > kMaxBytes) return kIdleTurnPauseUs;
  for (const bool is_awaited : {true, false}) {
    for (Entry* const entry : waiting) {
      if (!first_tries.has_room() && !edits.has_room() && !retries.has_room()) break;
      if (IsAwaited(*entry) != is_awaited || !slots_of(*entry).has_room()) continue;
      entry->conversion =
          std::make_unique<Conversion>(maker_, entry->shown, entry->hash_of_bytes.value(), now);
      slots_of(*entry).Add(0);
      least_age_us = 0;
    }
  }
  return std::clamp(least_age_us / 4, kShortestTurnPauseUs, kIdleTurnPauseUs);
}

void Library::NoteChanges(bool has_read_all) {
  const FileTable::Changes changes = table_.TakeChanges();
  if (changes.any) is_indexed_ = is_published_ = false;
  has_stray_texts_ |= changes.drops_conversion;
  for (const std::shared_ptr<const Document>& document : changes.dropped) {
    if (!document->converted_name.empty()) dropped_texts_.insert(document->converted_name);
  }
  for (const std::shared_ptr<const Document>& document : changes.made) LogProblemOf(*document);
  const auto has_work = [](const Entry& entry) { return entry.shown->is_in_first_try(); };
  if (changes.any && has_read_all && std::ranges::none_of(table_.entries(), has_work))
    logged_count_ = 0;
  MutexLock lock(mutex_);
  retired_.Add(changes.retired, clock_.Now());
}

void Library::LogProblemOf(const Document& document) {
  const bool is_skipped = document.parts.empty();
  if ((!is_skipped && document.warning.empty()) || ++logged_count_ > kMaxLoggedProblems) return;
  options_.log(fmt::format("{} {}: {}", is_skipped ? "skips" : "has a warning about",
                           WithEscapedControls(document.name),
                           WithEscapedControls(is_skipped ? document.problem : document.warning)));
}

void Library::TendIndex(bool has_read_all) {
  // The copy on the disk fits only all the documents together.
  if (index_.index() == nullptr && !has_read_all) return;
  if (!is_indexed_) {
    is_published_ = false;
    fault_ = MessageOf(index_.Update(table_.IndexedDocuments(), stops_, clock_.Now()));
    if (!fault_.empty()) return;
    is_indexed_ = true;
    known_cuts_ = KnownCuts();
    // The first reading leaves many holes between the documents.
    if (!has_tidied_) ::malloc_trim(0);
  }
  if (!is_published_ && !is_open_) is_open_ = HasEndedFirstScan();
  // A file that is still unread may be one that was renamed, and then needs its kept text.
  const bool may_lack_disk = !has_tidied_ && table_.entries().empty() && !folder_.is_recorded();
  if (has_read_all && !may_lack_disk) Tidy();
  if (is_open_ && index_.IsSaveDue(clock_.Now(), table_.text_bytes()) && MaySaveIndex())
    index_.Save();
}

// Erases the kept texts that no file needs. A running conversion keeps its text before it tells the name.
// So the texts of unknown origin wait until none runs, apart from those that an earlier start has left.
void Library::Tidy() {
  const auto converts = [](const Entry& entry) { return entry.conversion != nullptr; };
  const bool erases_unknown =
      !has_tidied_ || (has_stray_texts_ && std::ranges::none_of(table_.entries(), converts));
  if (!erases_unknown && dropped_texts_.empty()) return;
  std::set<std::string> needed = index_.kept_names();
  for (const Entry& entry : table_.entries()) {
    if (entry.shown->document != nullptr) needed.insert(entry.shown->document->converted_name);
  }
  for (const std::string& name : std::exchange(dropped_texts_, {})) {
    if (!needed.contains(name)) options_.converted.EraseText(name);
  }
  if (!erases_unknown) return;
  options_.converted.EraseTextsBut(needed);
  has_tidied_ = true;
  has_stray_texts_ = false;
}

// Not while the index may have the words of a file that was changed or deleted.
bool Library::MaySaveIndex() const {
  const auto has_old_rows = [](const Entry& entry) {
    return entry.shown->wins_questions() && !entry.shown->answers();
  };
  return is_indexed_ && !view()->awaits_listing &&
         std::ranges::none_of(table_.entries(), has_old_rows);
}

bool Library::HasEndedFirstScan() const {
  return std::ranges::all_of(table_.entries(), [this](const Entry& entry) {
    return entry.shown->state != FileState::kNew ||
           std::ranges::count(slow_names_, entry.shown->file.name) > 0;
  });
}

// Why the library cannot answer; empty if it can.
std::string Library::Failure() const {
  if (!fault_.empty() || table_.text_bytes() <= kMaxBytes) return fault_;
  return fmt::format("{} has more than {} MB of text; divide it into several libraries",
                     options_.folder, kMaxBytes / 1'000'000);
}

std::vector<std::string> Library::TroublesOfFiles() const {
  std::vector<std::string> troubles;
  troubles.reserve(slow_names_.size());
  for (const std::string& name : slow_names_) {
    troubles.push_back(fmt::format("has been converting {} for more than {} s",
                                   WithEscapedControls(name), kSlowConversionUs / 1'000'000));
  }
  const auto has_fault = [](const Entry& entry) { return !entry.disk_fault.empty(); };
  const auto faulty = std::ranges::find_if(table_.entries(), has_fault);
  if (faulty != table_.entries().end()) {
    troubles.push_back(fmt::format("waits for {}: {}; repair its disk, or remove the file",
                                   WithEscapedControls(faulty->shown->file.name),
                                   faulty->disk_fault));
  }
  std::set<std::string> packages;
  for (const Entry& entry : table_.entries()) {
    const std::shared_ptr<const Document>& document = entry.shown->document;
    if (document != nullptr && !document->missing_package.empty())
      packages.insert(document->missing_package);
  }
  for (const std::string& package : packages)
    troubles.push_back(fmt::format("lacks a converter; install the package {}", package));
  return troubles;
}

void Library::Publish() {
  if (std::exchange(is_published_, true)) {
    MutexLock lock(mutex_);
    published_ticket_ = tried_ticket_;
    return;
  }
  LibraryView next = {LibraryView::Phase::kFailed, Failure()};
  if (next.problem.empty()) {
    next.files.reserve(table_.entries().size());
    for (const Entry& entry : table_.entries()) next.files.push_back(entry.shown);
    next.index = index_.index();
    next.troubles = TroublesOfFiles();
    next.phase = LibraryView::Phase::kOpen;
    if (!is_open_ || next.index == nullptr) {
      next.phase = LibraryView::Phase::kFirstScan;
      next.problem =
          fmt::format("it has read {} of {}", next.files.size() - next.Count(FileState::kNew),
                      Counted(next.files.size(), "file"));
    }
  } else if (next.problem != view()->problem) {
    options_.log("gets 503 until this is fixed: " + next.problem);
  }
  MutexLock lock(mutex_);
  // The listing after a clear may have retired the documents that were deleted before it.
  if (view_->awaits_listing) retired_ = {};
  next.awaits_listing = clear_ticket_ > listed_ticket_;
  view_ = std::make_shared<const LibraryView>(std::move(next));
  published_ticket_ = tried_ticket_;
}

std::shared_ptr<const LibraryView> Library::view() const {
  MutexLock lock(mutex_);
  return view_;
}

std::vector<std::string> Library::Troubles(bool has_seen_hang) const {
  std::vector<std::string> troubles = view()->troubles;
  if (has_seen_hang || hangs())
    troubles.push_back(fmt::format("hangs: {}: {}", options_.folder, kHangingDisk));
  return troubles;
}

void Library::Doubt(std::shared_ptr<const LibraryFile> file) {
  MutexLock lock(mutex_);
  doubted_.insert(std::move(file));
}

void Library::Want(const std::string& name) {
  MutexLock lock(mutex_);
  wanted_.insert(name);
}

Library::Ticket Library::AskForListing() {
  MutexLock lock(mutex_);
  return ++last_ticket_;
}

Library::Ticket Library::Clear() {
  MutexLock lock(mutex_);
  LibraryView next = *view_;
  next.awaits_listing = true;
  view_ = std::make_shared<const LibraryView>(std::move(next));
  retired_ = {};
  ++clear_count_;
  return clear_ticket_ = ++last_ticket_;
}

bool Library::HasListed(Ticket ticket) const {
  MutexLock lock(mutex_);
  return published_ticket_ >= ticket;
}

Documents Library::VersionsOf(std::string_view name) const {
  MutexLock lock(mutex_);
  if (view_->awaits_listing) return {};
  Documents versions = retired_.WithName(name);
  const std::shared_ptr<const LibraryFile> file = view_->Find(name);
  if (file != nullptr && file->answers()) versions.push_back(file->document);
  return versions;
}

bool Library::HasErased(const Document& document, uint64_t clear_count) const {
  if (clear_count == clear_count_.load()) return false;
  MutexLock lock(mutex_);
  // If the folder could not be listed after the clear, nothing shows that the file is still there.
  if (view_->awaits_listing)
    return published_ticket_ >= clear_ticket_ && view_->phase == LibraryView::Phase::kFailed;
  if (view_->phase == LibraryView::Phase::kFailed) return false;
  // A file that is being read may prove to be unchanged.
  const std::shared_ptr<const LibraryFile> file = view_->Find(document.name);
  if (file != nullptr && file->document.get() == &document) return false;
  // A text that was replaced only after the clear is among these.
  return std::ranges::none_of(retired_.WithName(document.name),
                              [&document](const auto& one) { return one.get() == &document; });
}

}  // namespace kvasir
