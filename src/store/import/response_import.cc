#include "store/import/response_import.h"

#include <algorithm>
#include <set>
#include <utility>

#include "io/log.h"
#include "store/records/record_codec.h"

namespace kvasir {
namespace {

constexpr uint64_t kTextsPerLine = 5000;  // Of progress.

// The best outcome among the copies of a response counts. Those from kErased on allow its removal.
enum class Outcome : uint8_t { kUnreadable, kWithoutRoom, kErased, kImported };

bool HasSoundHeader(Record record) {
  record.sealed.clear();
  return Record::Decode(record.Encode()).has_value();
}

Record DeletionOf(const ListedRecord& text, TimeUs now) {
  Record tombstone = text.header;
  tombstone.expires_at = std::max(tombstone.expires_at, now + kTombstoneLifeUs);
  return tombstone;
}

class ResponseImport {
 public:
  ResponseImport(const ImportPlan& plan, TimeUs now) : plan_(plan), now_(now) {}

  StatusOr<ImportCounts> Run() {
    for (const ImportPlan::Source& source : plan_.sources)
      KV_RETURN_IF_ERROR(WithPrefix(List(source), source.address));
    if (text_count_ >= kTextsPerLine) LogLine(fmt::format("0 of {} responses", text_count_));
    for (auto& [place, headers] : ledger_) {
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
    std::vector<ListedRecord> texts = {};    // The live ones.
    std::vector<Record> expired_texts = {};  // Their headers.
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
      const Record& header = record.header;
      const bool has_expired = header.expires_at <= now_;
      if (has_expired && record.is_text) listing.expired_texts.push_back(header);
      if (has_expired || (!source.gives_texts && record.outbox.empty())) continue;
      if (record.is_text) listing.texts.push_back(record);
      if (HasSoundHeader(header) && !header.is_note()) KV_RETURN_IF_ERROR(File(listing, record));
    }
    if (!source.gives_texts) return OkStatus();
    KV_RETURN_IF_ERROR(InheritLedger(listing));
    // A mark without records lifts no refusal, but fixes target and place for a repeated import.
    if (!listing.is_marked && std::ranges::any_of(listing.records, IsReasonToImport)) {
      listing.is_marked = true;
      KV_RETURN_IF_ERROR(Mark(listing, {}));
    }
    text_count_ += listing.texts.size();
    listings_.push_back(std::move(listing));
    return OkStatus();
  }

  // Files a record under its places, or among the erasures for the target.
  Status File(const Listing& listing, const ListedRecord& record) {
    if (record.is_deletion()) {
      KeepLatest(record.header, &erasures_);
      return OkStatus();
    }
    std::vector<std::string> places = {listing.head.place};
    if (plan_.places_of_outboxes.contains(record.outbox)) {
      places.push_back(plan_.places_of_outboxes.at(record.outbox));
    } else if (listing.source.waits_for_postgres) {
      places.push_back(record.outbox);
    } else if (!record.is_text && !record.outbox.empty() && record.outbox != kUnsavedOutbox) {
      return InvalidArgument(
          "a clear waits here for a store; give --kv-remote exactly as this folder's server had "
          "it, so that the clear reaches the right texts");
    }
    for (const std::string& place : places) FileUnder(place, record);
    return OkStatus();
  }

  void FileUnder(const std::string& place, const ListedRecord& record) {
    if (place != plan_.target_place) {
      ledger_[place].push_back(EncodeLedgerRow(record));
    } else if (!record.is_text) {
      KeepLatest(record.header, &erasures_);
    }
  }

  // A text that the source has imported may still be in its first place, although a clear of the
  // source has erased it, or the other way round. So it belongs to both places. Its expiry in the
  // ledger does not count, because either copy may have been renewed since.
  Status InheritLedger(const Listing& listing) {
    KV_ASSIGN_OR_RETURN(const ImportLedger inherited, listing.source.records->ReadLedger());
    for (const auto& [place, rows] : inherited) {
      for (const std::string& row : rows) {
        KV_ASSIGN_OR_RETURN(const ListedRecord record, DecodeLedgerRow(row));
        FileUnder(place, record);
        if (record.is_text) FileUnder(listing.head.place, record);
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
    std::vector<ListedRecord> texts;
    RecordsByName clears;
    for (const std::string& row : ledger) {
      KV_ASSIGN_OR_RETURN(ListedRecord record, DecodeLedgerRow(row));
      if (record.is_text) {
        texts.push_back(std::move(record));
      } else {
        KeepLatest(record.header, &clears);
      }
    }
    for (const ListedRecord& text : texts) {
      if (IsErased(text.header, clears)) KeepLatest(DeletionOf(text, now_), &erasures_);
    }
    return OkStatus();
  }

  Status CopyTexts(const Listing& listing) {
    // The target's servers wait while a batch is written.
    constexpr uint64_t kBatchBytes = 4 << 20;
    constexpr size_t kBatchCount = 256;
    std::vector<std::string> names;
    uint64_t bytes = 0;
    for (const ListedRecord& text : listing.texts) {
      if (IsErased(text.header, erasures_)) {
        Note(text.header, Outcome::kErased);
      } else {
        names.push_back(text.header.name);
        bytes += text.bytes;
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
    for (const ListedRecord& text : listing.texts) {
      const auto outcome = outcomes_.find(text.header.name);
      if (outcome != outcomes_.end() && outcome->second >= Outcome::kErased)
        removable.push_back(text.header);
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
  ImportLedger ledger_;                      // The rows that this run adds to the target's.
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
