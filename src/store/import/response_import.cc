#include "store/import/response_import.h"

#include <algorithm>
#include <set>
#include <utility>

#include "base/strings.h"
#include "io/log.h"
#include "store/records/record_codec.h"

namespace kvasir {
namespace {

constexpr uint64_t kTextsPerLine = 5000;  // Of progress.

// The best outcome among the copies of a response counts. Those from kErased on allow its removal.
enum class Outcome : uint8_t { kUnreadable, kWithoutRoom, kErased, kImported };

bool HasSoundHeader(Record record) {
  if (!record.is_tombstone()) record.sealed = "?";
  return Record::Decode(record.Encode()).has_value();
}

Record DeletionOf(Record text, TimeUs now) {
  text.sealed.clear();
  text.expires_at = std::max(text.expires_at, now + kTombstoneLifeUs);
  return text;
}

class ResponseImport {
 public:
  ResponseImport(const ImportPlan& plan, TimeUs now) : plan_(plan), now_(now) {}

  StatusOr<ImportCounts> Run() {
    for (const ImportPlan::Source& source : plan_.sources)
      KV_RETURN_IF_ERROR(WithPrefix(List(source), source.address));
    if (text_count_ >= kTextsPerLine) LogLine(fmt::format("0 of {} responses", text_count_));
    for (auto& [place, headers] : headers_by_place_) {
      std::ranges::sort(headers);  // A batch then writes few pages of the ledger's index.
      KV_RETURN_IF_ERROR(ApplyClears(place, headers));
    }
    std::vector<Record> tombstones;
    for (const auto& [name, tombstone] : erasures_) tombstones.push_back(tombstone);
    for (const auto batch : InBatches(tombstones)) KV_RETURN_IF_ERROR(plan_.target->Erase(batch));
    for (const Listing& listing : listings_) KV_RETURN_IF_ERROR(CopyTexts(listing));
    for (const Listing& listing : listings_)
      KV_RETURN_IF_ERROR(WithPrefix(Finish(listing), listing.source.address));
    const auto count = [this](Outcome outcome) {
      const auto has_it = [outcome](const auto& each) { return each.second == outcome; };
      return static_cast<uint64_t>(std::ranges::count_if(outcomes_, has_it));
    };
    return ImportCounts{count(Outcome::kImported), count(Outcome::kErased),
                        count(Outcome::kUnreadable), count(Outcome::kWithoutRoom)};
  }

 private:
  struct Listing {
    const ImportPlan::Source& source;
    MarkHead head;
    bool is_marked;
    std::vector<ListedRecord> records;
    std::vector<Record> texts = {};  // The live ones.
    std::vector<Record> expired_texts = {};
  };

  Status List(const ImportPlan::Source& source) {
    KV_ASSIGN_OR_RETURN(const std::string mark, source.records->ReadMark());
    MarkHead head = HeadOfMark(mark);
    // Two servers' copies of a response could not be deleted with one request.
    if (source.is_shared && !plan_.is_target_shared && !mark.empty() &&
        head.target != plan_.target_place) {
      return InvalidArgument(
          "it was imported into another database, and a fleet's responses go into PostgreSQL or "
          "into one server. If that database is gone, delete {}",
          source.records->mark_name());
    }
    KV_ASSIGN_OR_RETURN(std::vector<ListedRecord> records, source.records->List());
    if (!source.place.empty()) head.place = source.place;
    if (head.place.empty())
      head.place = codec_.Name("place", fmt::format("{} {}", now_, source.address));
    Listing listing = {source, {plan_.target_place, head.place}, !mark.empty(), std::move(records)};
    for (const ListedRecord& record : listing.records) {
      const bool has_expired = record.expires_at <= now_;
      if (has_expired && !record.is_tombstone()) listing.expired_texts.push_back(record);
      if (has_expired || (!source.gives_texts && record.outbox.empty())) continue;
      if (!record.is_tombstone()) listing.texts.push_back(record);
      if (HasSoundHeader(record) && !record.is_note()) KV_RETURN_IF_ERROR(File(listing, record));
    }
    if (!source.gives_texts) return OkStatus();
    // A mark without records lifts no refusal, but fixes target and place for a repeated import.
    if (!listing.is_marked &&
        std::ranges::any_of(listing.records, &ListedRecord::is_reason_to_import)) {
      listing.is_marked = true;
      KV_RETURN_IF_ERROR(Mark(listing, {}));
    }
    text_count_ += listing.texts.size();
    listings_.push_back(std::move(listing));
    return OkStatus();
  }

  // Files a record under its places, or among the erasures for the target.
  Status File(const Listing& listing, const ListedRecord& record) {
    if (record.is_tombstone() && record.cleared().empty()) {
      KeepLatest(record, &erasures_);
      return OkStatus();
    }
    std::vector<std::string> places = {listing.head.place};
    if (plan_.places_of_outboxes.contains(record.outbox)) {
      places.push_back(plan_.places_of_outboxes.at(record.outbox));
    } else if (listing.source.waits_for_postgres) {
      places.push_back(record.outbox);
    } else if (record.is_tombstone() && !record.outbox.empty() && record.outbox != kUnsavedOutbox) {
      return InvalidArgument(
          "a clear waits here for a store; give --kv-remote exactly as this folder's server had "
          "it, so that the clear reaches the right texts");
    }
    for (const std::string& place : places) {
      if (place != plan_.target_place) {
        headers_by_place_[place].push_back(record.Encode());
      } else if (record.is_tombstone()) {
        KeepLatest(record, &erasures_);
      }
    }
    return OkStatus();
  }

  // Turns the clears of a place into deletions of its texts, also of those from earlier runs. It writes
  // the ledger before it reads it, so of two imports that run at once, at least one sees both.
  Status ApplyClears(const std::string& place, const std::vector<std::string>& headers) {
    for (const auto batch : InBatches(headers))
      KV_RETURN_IF_ERROR(plan_.target->AddToLedger(place, batch));
    KV_ASSIGN_OR_RETURN(const std::vector<std::string> ledger, plan_.target->ReadLedger(place));
    std::vector<Record> texts;
    RecordsByName clears;
    for (const std::string& header : ledger) {
      const std::optional<Record> record = Record::Decode(header);
      if (!record.has_value())
        return Internal("a row of the table of imports is damaged; delete it");
      if (record->is_tombstone()) {
        KeepLatest(*record, &clears);
      } else {
        texts.push_back(*record);
      }
    }
    for (const Record& text : texts) {
      if (IsErased(text, clears)) KeepLatest(DeletionOf(text, now_), &erasures_);
    }
    return OkStatus();
  }

  Status CopyTexts(const Listing& listing) {
    // The target's servers wait while a batch is written.
    constexpr uint64_t kBatchBytes = 4 << 20;
    constexpr size_t kBatchCount = 256;
    std::vector<std::string> names;
    uint64_t bytes = 0;
    for (const Record& text : listing.texts) {
      if (IsErased(text, erasures_)) {
        Note(text, Outcome::kErased);
      } else {
        names.push_back(text.name);
        bytes += ParseNumber<uint64_t>(text.sealed).value_or(0);
      }
      if (names.size() == kBatchCount || bytes >= kBatchBytes) {
        KV_RETURN_IF_ERROR(CopyBatch(listing.source, std::exchange(names, {})));
        bytes = 0;
      }
      if (++done_count_ % kTextsPerLine == 0)
        LogLine(fmt::format("{} of {} responses", done_count_, text_count_));
    }
    return CopyBatch(listing.source, names);
  }

  // Adds the sound texts, and reads all back.
  Status CopyBatch(const ImportPlan::Source& source, const std::vector<std::string>& names) {
    const StatusOr<std::vector<Record>> read = source.records->Read(names);
    if (!read.ok() || read->empty()) return WithPrefix(read.status(), source.address);
    const std::vector<Record>& texts = *read;
    std::vector<Record> sound;
    std::set<std::string> tombstone_names;
    RecordQuery query;
    for (const Record& text : texts) {
      if (HasSoundHeader(text) && codec_.Open(text).has_value()) sound.push_back(text);
      query.texts.push_back(text.name);
      for (const std::string& name : text.TombstoneNames()) tombstone_names.insert(name);
    }
    query.tombstones.assign(tombstone_names.begin(), tombstone_names.end());
    KV_RETURN_IF_ERROR(plan_.target->Add(sound));
    KV_ASSIGN_OR_RETURN(const std::vector<Record> found, plan_.target->Find(query));
    RecordsByName copies, tombstones;
    for (const Record& record : found)
      (record.is_tombstone() ? tombstones : copies)[record.name] = record;
    for (const Record& text : sound) Note(text, Outcome::kWithoutRoom);
    for (const Record& text : texts) {
      const bool is_copied =
          copies.contains(text.name) && codec_.Open(copies[text.name]).has_value();
      Note(text, IsErased(text, tombstones) ? Outcome::kErased
                 : is_copied                ? Outcome::kImported
                                            : Outcome::kUnreadable);
    }
    return OkStatus();
  }

  void Note(const Record& text, Outcome outcome) {
    outcomes_[text.name] = std::max(outcomes_[text.name], outcome);
  }

  Status Finish(const Listing& listing) {
    if (plan_.removes) KV_RETURN_IF_ERROR(RemoveTexts(listing));
    return listing.is_marked ? Mark(listing, listing.records) : OkStatus();
  }

  Status RemoveTexts(const Listing& listing) {
    std::vector<Record> removable = listing.expired_texts;
    for (const Record& text : listing.texts) {
      const auto outcome = outcomes_.find(text.name);
      if (outcome != outcomes_.end() && outcome->second >= Outcome::kErased)
        removable.push_back(text);
    }
    for (const auto batch : InBatches(removable))
      KV_RETURN_IF_ERROR(listing.source.records->Remove(batch));
    return OkStatus();
  }

  // A server's folder may be a read-only backup.
  static Status Mark(const Listing& listing, std::span<const ListedRecord> records) {
    const Status status = listing.source.records->WriteMark(MarkOf(listing.head, records));
    if (status.ok() || listing.source.is_shared)
      return WithPrefix(status, "cannot note the import");
    LogOnce(fmt::format("the import is not noted in its source: {}", MessageOf(status)));
    return OkStatus();
  }

  const ImportPlan& plan_;
  const TimeUs now_;
  const RecordCodec codec_{plan_.key};
  std::vector<Listing> listings_;
  std::map<std::string, std::vector<std::string>> headers_by_place_;
  RecordsByName erasures_;                   // Those that hold for the target.
  std::map<std::string, Outcome> outcomes_;  // By name.
  uint64_t text_count_ = 0;
  uint64_t done_count_ = 0;
};

}  // namespace

StatusOr<ImportCounts> ImportResponses(const ImportPlan& plan, TimeUs now) {
  return ResponseImport(plan, now).Run();
}

}  // namespace kvasir
