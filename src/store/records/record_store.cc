#include "store/records/record_store.h"

#include <algorithm>
#include <utility>

#include "base/byte_size.h"
#include "base/unix_time.h"
#include "store/records/erasure_notes.h"

namespace kvasir {
namespace {

// Bounds their memory. The reply to a refused erasure promises no retry in any case.
constexpr size_t kMaxUnsavedErasures = 100'000;

}  // namespace

RecordResult RecordStore::Run(const RecordRequest& request, TimeUs now) {
  using enum RecordRequest::Kind;
  for (const Record& noted : NotedErasures(address())) KeepUnsaved(noted);
  const RecordCodec& codec = request.is_for_unencrypted ? unencrypted_codec_ : codec_;
  Record record = codec.ClientOf(request);
  const std::vector<std::string> names = codec.TextNames(record, request.ids);
  const TimeUs expires_at = (request.used_at != 0 ? request.used_at : now) + kRecordLifeUs;
  if (request.kind == kRenew) return ResultOf(table_.Renew(names, expires_at, now));

  RecordQuery query = {names, names};
  for (const std::string& name : record.ClearNames()) query.tombstones.push_back(name);
  RecordsByName texts, tombstones;
  RecordResult result = ResultOf(FindUnexpired(query, now, &texts, &tombstones));
  for (const std::string& name : record.ClearNames()) {
    if (tombstones.contains(name))
      result.cleared_at = std::max(result.cleared_at, tombstones[name].stamp);
  }
  if (request.kind == kGet) {
    for (size_t i = 0; i < names.size(); ++i) {
      if (tombstones.contains(names[i])) {
        result.texts[request.ids[i]] = "";
      } else if (texts.contains(names[i])) {
        Open(codec, texts[names[i]], request.ids[i], &result);
      }
    }
    return result;
  }

  record.stamp = std::max(now, result.cleared_at + 1);  // The clock may have been set back.
  record.expires_at = record.stamp + kTombstoneLifeUs;
  if (request.kind == kPut) {
    record.name = names.front();
    record.expires_at = expires_at;
    if (tombstones.contains(record.name)) return ResultOf(Internal("its id was deleted"));
    if (texts.contains(record.name)) return {};  // An answer that was handed over may end twice.
    return ResultOf(Put(std::move(record), request.text));
  }
  if (request.kind == kDelete && texts.contains(names.front()))
    record.expires_at = std::max(record.expires_at, texts[names.front()].expires_at);
  record.stamp = std::min(record.stamp, request.clears_up_to);
  return Erase(codec.TombstonesOf(request, record), /*is_new=*/record.stamp >= now,
               request.caller_gives_up_at);
}

Status RecordStore::FindUnexpired(const RecordQuery& query, TimeUs now, RecordsByName* texts,
                                  RecordsByName* tombstones) {
  StatusOr<std::vector<Record>> found = table_.Find(query);
  const Status status = found.status();
  for (Record& record : std::move(found).value_or(std::vector<Record>())) {
    RecordsByName& own = record.is_tombstone() ? *tombstones : *texts;
    if (record.expires_at > now) own[record.name] = std::move(record);
  }
  for (const std::string& name : query.tombstones) {
    if (unsaved_.contains(name)) (*tombstones)[name] = unsaved_[name];
  }
  return status;
}

void RecordStore::Open(const RecordCodec& codec, const Record& text, const std::string& id,
                       RecordResult* result) {
  if (std::optional<std::string> opened = IsErased(text, unsaved_) ? "" : codec.Open(text)) {
    result->texts[id] = *std::move(opened);
    return;
  }
  ++corrupt_count_;
  options_.log("warning: a stored response is corrupt; restore it from a backup");
  result->AddFailures({{address(), "its copy of the response is corrupt", /*will_retry=*/false}});
}

Status RecordStore::Put(Record record, const std::string& text) {
  if (!options_.refusal.empty()) return Internal("{}", options_.refusal);
  if (text.size() + RecordTable::kRowBytes > kMaxRecordBytes)
    return ResourceExhausted("it is larger than {}", ShownBytes(kMaxRecordBytes));
  codec_.Seal(text, &record);
  return table_.Merge(record).status();
}

// A clock that was set back leaves texts that seem later than a clear. A new clear then takes their
// stamp, but one that is repeated leaves them. Texts from after its caller's deadline may really be later.
RecordResult RecordStore::Erase(std::vector<Record> tombstones, bool is_new,
                                TimeUs caller_gives_up_at) {
  Status status;
  for (Record& tombstone : tombstones) {
    StatusOr<TimeUs> survivor = Save(tombstone);
    const bool is_late = UnixTimeUs() > caller_gives_up_at;
    const TimeUs latest = std::min(survivor.value_or(0), is_late ? caller_gives_up_at : kNever);
    if (is_new && latest > tombstone.stamp) {
      tombstone.stamp = latest;
      tombstone.expires_at = latest + kTombstoneLifeUs;
      survivor = Save(tombstone);
    }
    status.Update(survivor.status());
  }
  return status.ok() ? Sweep(std::move(tombstones)) : ResultOf(status);
}

StatusOr<TimeUs> RecordStore::Save(const Record& tombstone) {
  StatusOr<TimeUs> survivor = table_.Merge(tombstone);
  if (!survivor.ok()) {
    if (survivor.status().code() == RecordDatabase::kDiskIsFull) NoteErasure(address(), tombstone);
    KeepUnsaved(tombstone);
    return survivor;
  }
  RemoveErasureNote(address(), tombstone);
  if (unsaved_.contains(tombstone.name) && unsaved_[tombstone.name].stamp <= tombstone.stamp)
    unsaved_.erase(tombstone.name);
  return survivor;
}

// Deletes one batch of their texts, so that other requests run between the batches.
RecordResult RecordStore::Sweep(std::vector<Record> tombstones) {
  for (; !tombstones.empty(); tombstones.pop_back()) {
    const StatusOr<bool> has_more = table_.Sweep(tombstones.back().name);
    if (!has_more.ok()) return ResultOf(has_more.status(), /*will_retry=*/true);
    if (*has_more) return {.next_step = [this, tombstones](TimeUs) { return Sweep(tombstones); }};
  }
  return {};
}

void RecordStore::KeepUnsaved(const Record& tombstone) {
  if (unsaved_.size() < kMaxUnsavedErasures) KeepLatest(tombstone, &unsaved_);
}

bool RecordStore::SaveOneUnsaved(TimeUs now) {
  if (unsaved_.empty() || unsaved_pause_.Lasts(now)) return false;
  const bool is_saved = Save(Record(unsaved_.begin()->second)).ok();
  if (is_saved) {
    unsaved_pause_.Reset();
  } else {
    unsaved_pause_.Begin(now);
  }
  return is_saved;
}

RecordResult RecordStore::ResultOf(const Status& status, bool will_retry) const {
  if (status.ok()) return {};
  return {.failures = {{address(), std::string(MessageOf(status)), will_retry}}};
}

bool RecordStore::Tend(TimeUs now) {
  for (const Record& noted : NotedErasures(address())) KeepUnsaved(noted);
  const bool has_more = table_.Tend(now) || SaveOneUnsaved(now);
  log_.Note(table_.numbers(), now);
  return has_more;
}

void RecordStore::Flush(TimeUs now) {
  unsaved_pause_.Reset();
  for (bool more = true; more;) more = SaveOneUnsaved(now);
  if (unsaved_.empty()) return;
  options_.log(fmt::format(
      "some deletions could not be saved in {}; repeat them after the next start", address()));
}

RecordNumbers RecordStore::numbers() const {
  RecordNumbers numbers = table_.numbers();
  if (numbers.problem.empty()) numbers.problem = options_.refusal;
  numbers.corrupt_count = corrupt_count_;
  return numbers;
}

}  // namespace kvasir
