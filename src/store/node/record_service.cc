#include "store/node/record_service.h"

#include <algorithm>
#include <optional>
#include <utility>
#include <vector>

#include "store/records/record_codec.h"
#include "store/redis/resp.h"

namespace kvasir {

std::string RecordService::Answer(const std::string& command, const std::string& argument) {
  StatusOr<std::string> resp = Run(command, argument);
  return resp.ok() ? *std::move(resp) : fmt::format("-ERR {}\r\n", MessageOf(resp.status()));
}

bool RecordService::Knows(std::string_view command) {
  constexpr std::string_view kCommands[] = {"REC.TEXT",  "REC.TOMBSTONE", "REC.EPOCH",
                                            "REC.MERGE", "REC.RENEW",     "REC.SWEEP",
                                            "REC.HAS",   "REC.ROOM",      "REC.TOMBSTONES"};
  return std::ranges::count(kCommands, command) > 0;
}

TimeUs RecordService::Tend() {
  const bool has_more = table_.Tend(UnixTimeUs());
  log_.Note(table_.numbers(), UnixTimeUs());
  return has_more ? 1'000 : 1'000'000;  // Waiting commands run in the short pause.
}

RecordNumbers RecordService::numbers() const {
  RecordNumbers numbers = table_.numbers();
  numbers.corrupt_count = corrupt_count_;
  return numbers;
}

void RecordService::set_standing(const Standing& standing) {
  // The first standing continues the one from the start.
  if (standing.withholds_before == 0 ||
      (standing_.epoch != 0 && standing.withholds_before != standing_.withholds_before))
    later_texts_.clear();
  standing_ = standing;
}

bool RecordService::Verify(const Record& text) {
  const bool is_corrupt = SoundnessOf(text) == Soundness::kCorrupt;
  corrupt_count_ += is_corrupt ? 1 : 0;
  return !is_corrupt;
}

StatusOr<std::string> RecordService::Has(const Record& record) {
  RecordQuery query = {{}, {record.name}};
  if (!record.is_tombstone()) query = {{record.name}, record.TombstoneNames()};
  KV_ASSIGN_OR_RETURN(const std::vector<Record> found, table_.Find(query));
  for (const Record& held : found) {
    if (record.is_tombstone()) {
      if (held.stamp >= record.stamp) return ":1\r\n";
    } else if (held.is_tombstone()) {
      if (held.Covers(record)) return EncodeRespString(held.Encode());
    } else if (Verify(held)) {
      // This copy may have missed a renewal.
      if (held.expires_at < record.expires_at)
        KV_RETURN_IF_ERROR(table_.Renew({held.name}, record.expires_at, 0));
      return ":1\r\n";
    }
  }
  return ":0\r\n";
}

// A draining node may be stopped at any moment, so it confirms nothing. It still obeys a tombstone.
StatusOr<std::string> RecordService::Merge(const Record& record) {
  constexpr const char* kLeaving =
      "-LEAVING the node is draining, and has left the cluster map\r\n";
  if (standing_.is_leaving && !record.is_tombstone()) return kLeaving;
  KV_ASSIGN_OR_RETURN(const TimeUs survivor, table_.Merge(record));
  // An older text has waited in an outbox, and may have been erased meanwhile.
  if (!record.is_tombstone() && Withholds(record.name) &&
      record.stamp >= standing_.withholds_before)
    later_texts_.insert(record.name);
  return standing_.is_leaving ? kLeaving : fmt::format(":{}\r\n", survivor);
}

StatusOr<std::string> RecordService::Renew(std::string_view argument) {
  const size_t space = argument.find(' ');
  const std::optional<TimeUs> expires_at = ParseRecordTime(argument.substr(0, space));
  if (!expires_at.has_value() || space == argument.npos)
    return InvalidArgument("the value is not a time followed by names");
  std::vector<std::string> names;
  for (size_t at = space + 1; at < argument.size(); at += kRecordNameDigits)
    names.emplace_back(argument.substr(at, kRecordNameDigits));
  KV_RETURN_IF_ERROR(table_.Renew(names, *expires_at, UnixTimeUs()));
  return "+OK\r\n";
}

// A cursor of an earlier process counts as the beginning.
StatusOr<std::string> RecordService::ListTombstones(std::string_view cursor) {
  const std::string start = fmt::format("{}:", started_at_);
  int64_t after =
      cursor.starts_with(start) ? ParseRecordTime(cursor.substr(start.size())).value_or(0) : 0;
  KV_ASSIGN_OR_RETURN(const std::vector<Record> tombstones, table_.TombstonesAfter(&after));
  std::vector<std::string> words = {start + std::to_string(after), std::to_string(standing_.epoch),
                                    std::to_string(standing_.current_epoch)};
  for (const Record& tombstone : tombstones) words.push_back(tombstone.Encode());
  return EncodeRespCommand(words);
}

StatusOr<std::string> RecordService::Run(const std::string& command, const std::string& argument) {
  if (command == "REC.EPOCH") return fmt::format(":{}\r\n", standing_.epoch);
  if (command == "REC.RENEW") return Renew(argument);
  if (command == "REC.TOMBSTONES") return ListTombstones(argument);
  if (command == "REC.MERGE" || command == "REC.HAS") {
    const std::optional<Record> record = Record::Decode(argument);
    if (!record.has_value()) return InvalidArgument("the value is not a record of version 1 or 2");
    return command == "REC.HAS" ? Has(*record) : Merge(*record);
  }
  if (command == "REC.SWEEP") {
    KV_ASSIGN_OR_RETURN(const bool has_more, table_.Sweep(argument));
    return fmt::format(":{:d}\r\n", has_more);
  }
  if (command == "REC.ROOM") {
    KV_ASSIGN_OR_RETURN(const int64_t room, table_.RoomFor(argument));
    return fmt::format(":{}\r\n", room);
  }
  RecordQuery query;
  (command == "REC.TEXT" ? query.texts : query.tombstones).push_back(argument);
  KV_ASSIGN_OR_RETURN(const std::vector<Record> found, table_.Find(query));
  if (found.empty()) return "$-1\r\n";
  if (!found.front().is_tombstone() && Withholds(argument))
    return "-TRYAGAIN the node has yet to learn what was erased while it was away\r\n";
  return EncodeRespString(found.front().Encode());
}

}  // namespace kvasir
