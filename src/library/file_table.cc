#include "library/file_table.h"

#include <algorithm>
#include <tuple>
#include <utility>

namespace kvasir {
namespace {

auto PlaceOfFile(const DocumentFile& file) { return std::tie(file.name, file.path); }

FileState StateWhileRead(const LibraryFile& file) {
  return file.wins_questions() ? FileState::kChanged : FileState::kNew;
}

FileState FinalStateOf(const Document& document) {
  return document.parts.empty() ? FileState::kSkipped : FileState::kReady;
}

}  // namespace

void FileTable::TakeListing(std::vector<DocumentFile> files, TimeUs now) {
  std::vector<Entry> entries;
  entries.reserve(files.size());
  auto known = entries_.begin();
  const auto pass_unlisted = [&] {
    if (StaysUnlisted(*known, now)) entries.push_back(std::move(*known));
    ++known;
  };
  for (DocumentFile& file : files) {
    while (known != entries_.end() && PlaceOfFile(known->shown->file) < PlaceOfFile(file))
      pass_unlisted();
    if (known == entries_.end() || PlaceOfFile(known->shown->file) != PlaceOfFile(file)) {
      entries.push_back({.shown = std::make_shared<const LibraryFile>(LibraryFile{std::move(file)}),
                         .read_at = now});
      changes_.any = true;
      continue;
    }
    Entry& entry = entries.emplace_back(std::move(*known++));
    if (entry.shown->file == file && entry.shown->state != FileState::kMissing) continue;
    Show(entry, {std::move(file), StateWhileRead(*entry.shown), entry.shown->document});
    entry.read_at = entry.shown->wins_questions() ? now + kSettleUs : now;
  }
  while (known != entries_.end()) pass_unlisted();
  entries_ = std::move(entries);
}

// For a missing file, `read_at` is the time from which a listing without it ends its entry.
bool FileTable::StaysUnlisted(Entry& entry, TimeUs now) {
  const LibraryFile& shown = *entry.shown;
  if (shown.wins_questions() && shown.state != FileState::kMissing) {
    Show(entry, {shown.file, FileState::kMissing, shown.document});
    entry.read_at = now + kSettleUs;
    return true;
  }
  if (shown.state == FileState::kMissing && now < entry.read_at) return true;
  DropConversion(entry);
  DropDocument(entry);
  changes_.any = true;
  return false;
}

void FileTable::Doubt(Entry& entry, TimeUs now) {
  Show(entry, {entry.shown->file, StateWhileRead(*entry.shown), entry.shown->document});
  entry.read_at = now + kSettleUs;
}

bool FileTable::KeepIfEqual(Entry& entry, size_t hash_of_bytes) {
  if (entry.hash_of_bytes != hash_of_bytes) return false;
  entry.read_at = kNever;
  Settle(entry, entry.state_of_bytes, entry.shown->document);
  return true;
}

void FileTable::TakeFound(Entry& entry, size_t hash_of_bytes, const MadeDocument& made,
                          TimeUs now) {
  entry.hash_of_bytes = hash_of_bytes;
  entry.read_at = kNever;
  entry.convert_at = made.needs_conversion ? now : kNever;
  DropConversion(entry);
  entry.retry_pause.Reset();
  if (!made.needs_conversion) return Settle(entry, FinalStateOf(*made.document), made.document);
  if (!made.document->parts.empty()) return Settle(entry, FileState::kProvisional, made.document);
  Settle(entry, StateWhileRead(*entry.shown), entry.shown->document);
}

void FileTable::Skip(Entry& entry, std::string problem, bool may_pass, TimeUs now) {
  entry.hash_of_bytes.reset();
  entry.read_at = may_pass ? now + entry.retry_pause.Next() : kNever;
  entry.convert_at = kNever;
  DropConversion(entry);
  const LibraryFile& shown = *entry.shown;
  if (shown.state == FileState::kSkipped && shown.document->problem == problem) return;
  Settle(entry, FileState::kSkipped,
         std::make_shared<const Document>(Document{shown.file.name, {}, std::move(problem)}));
}

void FileTable::TakeConverted(Entry& entry, TimeUs now) {
  const std::optional<MadeDocument> made = std::exchange(entry.conversion, nullptr)->result();
  if (!made.has_value()) {
    entry.read_at = now + kSettleUs;
    return;
  }
  entry.convert_at = made->needs_conversion ? now + entry.retry_pause.Next() : kNever;
  Settle(entry, FinalStateOf(*made->document), made->document);
}

// Shows what the last bytes have given.
void FileTable::Settle(Entry& entry, FileState state, std::shared_ptr<const Document> document) {
  entry.state_of_bytes = state;
  Show(entry, {entry.shown->file, state, std::move(document)});
  if (!entry.shown->is_in_first_try()) entry.is_wanted = false;
}

void FileTable::Show(Entry& entry, LibraryFile next) {
  const LibraryFile& shown = *entry.shown;
  const bool is_other = next.document != shown.document;
  if (!is_other && next.state == shown.state && next.file == shown.file) return;
  changes_.any = true;
  if (shown.answers() && (is_other || !next.answers())) changes_.retired.push_back(shown.document);
  if (is_other) {
    DropDocument(entry);
    text_bytes_ += next.document->text_bytes();
    changes_.made.push_back(next.document);
  }
  entry.shown = std::make_shared<const LibraryFile>(std::move(next));
}

void FileTable::DropConversion(Entry& entry) {
  changes_.drops_conversion |= entry.conversion != nullptr;
  entry.conversion = nullptr;
}

void FileTable::DropDocument(const Entry& entry) {
  if (entry.shown->document == nullptr) return;
  text_bytes_ -= entry.shown->document->text_bytes();
  changes_.dropped.push_back(entry.shown->document);
}

FileTable::Changes FileTable::TakeChanges() { return std::exchange(changes_, {}); }

FileTable::Entry* FileTable::Find(const std::string& name) {
  const auto name_of = [](const Entry& entry) -> const std::string& {
    return entry.shown->file.name;
  };
  const auto found = std::ranges::lower_bound(entries_, name, {}, name_of);
  return found != entries_.end() && name_of(*found) == name ? &*found : nullptr;
}

Documents FileTable::IndexedDocuments() const {
  Documents documents;
  for (const Entry& entry : entries_) {
    if (entry.shown->wins_questions()) documents.push_back(entry.shown->document);
  }
  return documents;
}

}  // namespace kvasir
