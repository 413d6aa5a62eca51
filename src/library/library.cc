#include "library/library.h"

#include <algorithm>
#include <set>
#include <tuple>
#include <utility>

#include "base/control_characters.h"
#include "kv/block_hash.h"
#include "library/document_text.h"

namespace kvasir {
namespace {

// A library with a thousand pictures must not fill the log. GET /v1/documents has them all.
constexpr size_t kMaxLoggedProblems = 10;
constexpr TimeUs kMinScanPauseUs = 1'000'000, kMaxScanPauseUs = 10'000'000;
constexpr TimeUs kScanPauseFactor = 100;
// After so much reading, the folder is listed again, so that a deleted document soon stops answering.
constexpr TimeUs kMaxReadingUs = 2'000'000;

std::span<const std::shared_ptr<const Document>> WithNamePrefix(const Documents& documents,
                                                                std::string_view prefix) {
  const auto start_of_name = [prefix](const std::shared_ptr<const Document>& document) {
    return std::string_view(document->name).substr(0, prefix.size());
  };
  return {std::ranges::lower_bound(documents, prefix, {}, start_of_name),
          std::ranges::upper_bound(documents, prefix, {}, start_of_name)};
}

std::string PrefixOfSubfolder(std::string_view path) {
  return path.empty() || path.ends_with('/') ? std::string(path) : fmt::format("{}/", path);
}

}  // namespace

std::span<const std::shared_ptr<const Document>> LibraryView::Within(std::string_view path) const {
  const auto alike = WithNamePrefix(documents, path);
  if (!alike.empty() && alike.front()->name == path) return alike.first(1);
  return WithNamePrefix(documents, PrefixOfSubfolder(path));
}

StatusOr<std::optional<ChosenPart>> LibraryView::Choose(
    std::string_view path, std::span<const std::string> questions) const {
  const auto candidates = Within(path);
  const bool names_one = !candidates.empty() && candidates.front()->name == path;
  const auto is_candidate = [candidates](const Document& document) {
    const auto found = std::ranges::lower_bound(candidates, document.name, {}, &Document::name);
    return found != candidates.end() && found->get() == &document;
  };
  KV_ASSIGN_OR_RETURN(
      std::optional<ChosenPart> chosen,
      index->Choose(questions, names_one ? std::string(path) : PrefixOfSubfolder(path),
                    is_candidate));
  if (!chosen.has_value() && names_one && !candidates.front()->parts.empty())
    chosen = ChosenPart{candidates.front()};
  return chosen;
}

size_t LibraryView::CountSkipped() const {
  const auto is_skipped = [](const auto& document) { return document->parts.empty(); };
  return static_cast<size_t>(std::ranges::count_if(documents, is_skipped));
}

std::shared_ptr<const LibraryView> Library::view() const {
  MutexLock lock(mutex_);
  return view_;
}

void Library::Stop() {
  MutexLock lock(counting_mutex_);
  stops_.store(true);
}

TimeUs Library::Scan() {
  if (stops_.load()) return kMaxScanPauseUs;
  if (!disk_.has_value()) {
    disk_ = FolderDisk::Of(options_.folder);
    known_cuts_ = KnownCuts(options_.converted.Find(NameOfCuts()).value_or(""));
  }
  const TimeUs start = SteadyClock().Now();
  StatusOr<std::vector<DocumentFile>> files =
      ListDocumentFiles(options_.folder, options_.excluded_paths);
  // An empty mount point must not look like a folder whose documents were deleted.
  if (disk_->IsUnmounted()) files = Internal("{}: {}", options_.folder, kUnmountedDisk);
  const TimeUs listing_us = SteadyClock().Now() - start;
  if (!files.ok()) {
    is_indexed_ = false;
    Fail(files.status());
  } else if (!Take(*std::move(files))) {
    return 0;
  }
  return std::clamp(kScanPauseFactor * listing_us, kMinScanPauseUs, kMaxScanPauseUs);
}

// False if more files are to be read.
bool Library::Take(std::vector<DocumentFile> files) {
  if (!TakeUnchanged(std::move(files)) && is_indexed_) return true;
  if (const std::shared_ptr<const DocumentIndex> index = view()->index) Publish(index);
  const StatusOr<bool> has_read_all = ReadChanged();
  is_indexed_ = has_read_all.value_or(true);
  if (!is_indexed_) return false;
  problem_count_ = 0;
  if (const Status status = has_read_all.ok() ? Index() : has_read_all.status(); !status.ok())
    Fail(status);
  return true;
}

std::string Library::NameOfCuts() const {
  return options_.converted.NameOfText(
      "cuts", fmt::format("{} {}", options_.edition, options_.max_part_tokens));
}

// Keeps the index and the cuts for the next start, and erases all that the documents no longer need.
Status Library::Index() {
  const PromptFolder& kept = options_.converted;
  Documents documents;
  std::set<std::string> kept_names = {NameOfCuts()};
  std::string contents = NameOfCuts();
  for (const Entry& entry : entries_) {
    documents.push_back(entry.document);
    kept_names.insert(entry.document->converted_name);
    contents += entry.document->name + '\0' + entry.document->text_digest + '\0';
  }
  const std::string index_name = kept.NameOfText("index", contents);
  kept_names.insert(index_name);
  kept.EraseTextsBut(kept_names);
  known_cuts_ = KnownCuts();
  std::string bytes = kept.Find(index_name).value_or("");
  if (bytes.empty()) {
    KV_ASSIGN_OR_RETURN(bytes, DocumentIndex::Write(documents, stops_));
    kept.Keep(NameOfCuts(), KnownCuts::Write(documents));
    kept.Keep(index_name, bytes);
  }
  KV_ASSIGN_OR_RETURN(std::unique_ptr<DocumentIndex> index,
                      DocumentIndex::Open(documents, std::move(bytes)));
  Publish(std::move(index));
  return OkStatus();
}

// Makes the files the entries, of which the unchanged ones keep their documents. True if any differs.
bool Library::TakeUnchanged(std::vector<DocumentFile> files) {
  const auto place_of = [](const Entry& entry) {
    return std::tie(entry.file.name, entry.file.path);
  };
  const TimeUs now = SteadyClock().Now();
  bool has_changed = files.size() != entries_.size();
  std::vector<Entry> entries;
  entries.reserve(files.size());
  for (DocumentFile& file : files) {
    Entry& entry = entries.emplace_back(Entry{std::move(file), nullptr});
    const auto known = std::ranges::lower_bound(entries_, place_of(entry), {}, place_of);
    const bool is_same = known != entries_.end() && known->file == entry.file;
    if (is_same) entry = *known;
    const bool is_retried = entry.retry_at <= now;
    if (is_retried) entry.document = nullptr;
    has_changed |= !is_same || is_retried;
  }
  entries_ = std::move(entries);
  return has_changed;
}

// Returns whether all files have been read.
StatusOr<bool> Library::ReadChanged() {
  const TimeUs deadline = SteadyClock().Now() + kMaxReadingUs;
  uint64_t text_bytes = 0;
  size_t done_count = 0;
  for (Entry& entry : entries_) {
    if (entry.document == nullptr) {
      if (SteadyClock().Now() > deadline) return false;
      if (view()->index == nullptr) {
        MutexLock lock(mutex_);
        view_ = std::make_shared<LibraryView>(LibraryView{
            .problem = fmt::format("it has read {} of {} files", done_count, entries_.size())});
      }
      const bool is_retried = entry.retry_at != kNever;
      Read(entry);
      if (stops_.load()) return Internal("stopped");
      if (entry.document->parts.empty() && !is_retried && ++problem_count_ <= kMaxLoggedProblems) {
        options_.log(fmt::format("skips {}: {}", WithEscapedControls(entry.file.name),
                                 WithEscapedControls(entry.document->problem)));
      }
    }
    ++done_count;
    for (const Document::Part& part : entry.document->parts) text_bytes += part.text.size();
    if (text_bytes > kMaxBytes) {
      return InvalidArgument("{} has more than {} MB of text; divide it into several libraries",
                             options_.folder, kMaxBytes / 1'000'000);
    }
  }
  return true;
}

void Library::Read(Entry& entry) const {
  const DocumentFile& file = entry.file;
  const auto document = std::make_shared<Document>(Document{file.name, {}, file.problem});
  entry.document = document;
  if (!file.problem.empty()) return;
  const StatusOr<std::string> text =
      ReadDocumentText(file, stops_, options_.converted, &document->converted_name);
  document->problem = MessageOf(text.status());
  const bool may_pass = !text.ok() && text.status().code() != StatusCode::kInvalidArgument;
  entry.retry_at = may_pass ? SteadyClock().Now() + entry.pause.Next() : kNever;
  const auto count_tokens = [this](std::string_view piece) {
    MutexLock lock(counting_mutex_);
    return stops_.load() ? 0 : options_.count_tokens(piece);
  };
  if (!text.ok()) return;
  document->text_digest = ToHex(DigestOfText(*text));
  document->parts = known_cuts_.PartsOf(*text, document->text_digest);
  if (document->parts.empty())
    document->parts = CutIntoParts(*text, options_.max_part_tokens, count_tokens);
}

void Library::Publish(std::shared_ptr<const DocumentIndex> index) {
  LibraryView view = {{}, std::move(index), ""};
  for (const Entry& entry : entries_) {
    if (entry.document != nullptr) view.documents.push_back(entry.document);
  }
  MutexLock lock(mutex_);
  view_ = std::make_shared<const LibraryView>(std::move(view));
}

void Library::Fail(const Status& status) {
  const std::string problem(MessageOf(status));
  if (stops_.load() || problem == view()->problem) return;
  {
    MutexLock lock(mutex_);
    view_ = std::make_shared<LibraryView>(LibraryView{.problem = problem, .has_failed = true});
  }
  options_.log("gets 503 until this is fixed: " + problem);
}

}  // namespace kvasir
