#include "library/library_view.h"

#include <algorithm>
#include <optional>
#include <utility>

#include "library/document_index.h"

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
  return {LibraryChoice::Kind::kPending, fmt::format("it is still reading {}", name),
          std::move(file)};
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
  using enum LibraryChoice::Kind;
  if (phase == Phase::kFailed) return {kFailed, problem};
  const std::shared_ptr<const LibraryFile> named = Find(path);
  if (phase == Phase::kFirstScan && (index == nullptr || named == nullptr))
    return {kFirstScan, problem};
  if (!path.empty() && Within(path).empty()) return {kUnknownPath};
  if (named != nullptr && named->state == FileState::kSkipped)
    return {kSkipped, named->document->problem};
  if (named != nullptr && !named->answers()) return PendingChoice(named->file.name, named);
  if (named != nullptr && named->document->parts.size() == 1)
    return {kPart, "", named, {named->document}};

  const StatusOr<std::optional<ChosenPart>> chosen =
      index->Choose(questions, named != nullptr ? std::string(path) : PrefixOfSubfolder(path));
  if (!chosen.ok()) return {kFailed, std::string(MessageOf(chosen.status()))};
  if (!chosen->has_value() && named == nullptr) return {kNoMatch};
  const ChosenPart part = chosen->has_value() ? **chosen : ChosenPart{named->document};
  // The index may be a moment ahead of this view.
  const std::shared_ptr<const LibraryFile> winner = Find(part.document->name);
  if (winner == nullptr || !winner->answers() || winner->document != part.document)
    return PendingChoice(part.document->name, winner);
  return {kPart, "", winner, part};
}

size_t LibraryView::Count(FileState state) const {
  return static_cast<size_t>(std::ranges::count(files, state, &LibraryFile::state));
}

}  // namespace kvasir
