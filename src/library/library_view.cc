#include "library/library_view.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "library/chat_reader.h"
#include "library/document_index.h"
#include "library/quote_finder.h"

namespace kvasir {
namespace {

LibraryFiles WithNamePrefix(LibraryFiles files, std::string_view prefix) {
  const auto start_of_name = [prefix](const std::shared_ptr<const LibraryFile>& one) {
    return std::string_view(one->file.name).substr(0, prefix.size());
  };
  return {std::ranges::lower_bound(files, prefix, {}, start_of_name),
          std::ranges::upper_bound(files, prefix, {}, start_of_name)};
}

std::string PrefixOfSubfolder(std::string_view path) {
  return path.empty() || path.ends_with('/') ? std::string(path) : fmt::format("{}/", path);
}

LibraryChoice PendingChoice(const std::string& name, std::shared_ptr<const LibraryFile> file) {
  LibraryChoice choice = {LibraryChoice::Kind::kPending,
                          fmt::format("it is still reading {}", name)};
  if (file != nullptr) choice.files.push_back(std::move(file));
  return choice;
}

LibraryChoice FailedChoice(const Status& status) {
  return {LibraryChoice::Kind::kFailed, std::string(MessageOf(status))};
}

// What a request gets if the index cannot be asked about this path.
std::optional<LibraryChoice> RefusalOfPath(const LibraryView& view, std::string_view path) {
  using enum LibraryChoice::Kind;
  if (view.phase == LibraryView::Phase::kFailed) return {{kFailed, view.problem}};
  const std::shared_ptr<const LibraryFile> named = view.Find(path);
  if (view.phase == LibraryView::Phase::kFirstScan && (view.index == nullptr || named == nullptr))
    return {{kFirstScan, view.problem}};
  if (!path.empty() && view.Within(path).empty()) return {{kUnknownPath}};
  if (named == nullptr || named->answers()) return std::nullopt;
  if (named->state == FileState::kSkipped) return {{kSkipped, named->document->problem}};
  return PendingChoice(named->file.name, named);
}

std::string PathInIndex(const LibraryView& view, std::string_view path) {
  return view.Find(path) != nullptr ? std::string(path) : PrefixOfSubfolder(path);
}

LibraryChoice ChoiceOf(const LibraryView& view, ChatReading reading) {
  LibraryChoice choice;
  for (const std::shared_ptr<const Document>& document : reading.DocumentsRead()) {
    // The index may be a moment ahead of the view.
    const std::shared_ptr<const LibraryFile> file = view.Find(document->name);
    if (file == nullptr || !file->answers() || file->document != document)
      return PendingChoice(document->name, file);
    choice.kind = LibraryChoice::Kind::kFound;
    choice.files.push_back(file);
  }
  choice.reading = std::move(reading);
  return choice;
}

}  // namespace

std::shared_ptr<const LibraryFile> LibraryView::Find(std::string_view name) const {
  const LibraryFiles alike = WithNamePrefix(files, name);
  return !alike.empty() && alike.front()->file.name == name ? alike.front() : nullptr;
}

LibraryFiles LibraryView::Within(std::string_view path) const {
  if (Find(path) != nullptr) return WithNamePrefix(files, path).first(1);
  return WithNamePrefix(files, PrefixOfSubfolder(path));
}

LibraryChoice LibraryView::Choose(std::string_view path,
                                  std::span<const std::string> questions) const {
  if (std::optional<LibraryChoice> refusal = RefusalOfPath(*this, path)) return *std::move(refusal);
  const std::string scope = PathInIndex(*this, path);
  ChatReader reader(*index, scope, Within(path));
  StatusOr<ChatReading> reading = reader.Read(questions);
  if (!reading.ok()) return FailedChoice(reading.status());
  if (const std::shared_ptr<const LibraryFile>& unread = reader.unread_file())
    return PendingChoice(unread->file.name, unread);
  return ChoiceOf(*this, *std::move(reading));
}

LibraryChoice LibraryView::Search(std::string_view path, const std::set<std::string>& words,
                                  std::string_view after, size_t max_count) const {
  if (std::optional<LibraryChoice> refusal = RefusalOfPath(*this, path)) return *std::move(refusal);
  // The list is complete, or it does not come.
  for (const std::shared_ptr<const LibraryFile>& one : Within(path)) {
    if (!one->answers() && one->state != FileState::kSkipped)
      return PendingChoice(one->file.name, one);
  }
  const StatusOr<std::vector<RankedPassage>> passages =
      index->Search(words, PathInIndex(*this, path));
  if (!passages.ok()) return FailedChoice(passages.status());
  std::vector<WeighedWord> weighed;
  for (const std::string& word : words) weighed.push_back({word});
  const Stemmer stemmer;
  const QuoteFinder finder(stemmer, weighed);
  ChatReading reading;
  for (const RankedPassage& passage : *passages) {
    if (passage.part.document->name <= after || reading.sources.size() == max_count) continue;
    const std::vector<Quote> best = finder.BestSentences({&passage, 1});
    // A word that a page's end has divided lies in no single sentence.
    reading.sources.push_back(best.empty() ? PassagesOf(passage.part)[passage.number]
                                           : best.front());
  }
  return ChoiceOf(*this, std::move(reading));
}

size_t LibraryView::Count(FileState state) const {
  return static_cast<size_t>(std::ranges::count(files, state, &LibraryFile::state));
}

}  // namespace kvasir
