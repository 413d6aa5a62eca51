#include "store/node/record_service.h"

#include <optional>
#include <utility>
#include <vector>

#include "store/redis/resp.h"

namespace kvasir {

std::string RecordService::Answer(const std::string& command, const std::string& argument) {
  StatusOr<std::string> resp = Run(command, argument);
  return resp.ok() ? *std::move(resp) : fmt::format("-ERR {}\r\n", MessageOf(resp.status()));
}

TimeUs RecordService::Tend() {
  table_.Expire(UnixTimeUs()).IgnoreError();
  return 60'000'000;
}

StatusOr<std::string> RecordService::Has(const Record& record) {
  RecordQuery query = {{}, {record.name}};
  if (!record.is_tombstone()) query = {{record.name}, record.TombstoneNames()};
  KV_ASSIGN_OR_RETURN(const std::vector<Record> found, table_.Find(query));
  for (const Record& held : found) {
    if (record.is_tombstone() ? held.stamp >= record.stamp : !held.is_tombstone()) return ":1\r\n";
    if (!record.is_tombstone() && held.Covers(record)) return EncodeRespString(held.Encode());
  }
  return ":0\r\n";
}

StatusOr<std::string> RecordService::Run(const std::string& command, const std::string& argument) {
  if (command == "REC.MERGE" || command == "REC.HAS") {
    const std::optional<Record> record = Record::Decode(argument);
    if (!record.has_value()) return InvalidArgument("the value is not a record of version 1");
    if (command == "REC.HAS") return Has(*record);
    KV_ASSIGN_OR_RETURN(const TimeUs survivor, table_.Merge(*record));
    return fmt::format(":{}\r\n", survivor);
  }
  if (command == "REC.ROOM") {
    KV_ASSIGN_OR_RETURN(const int64_t room, table_.FreeBytes());
    return fmt::format(":{}\r\n", room);
  }
  RecordQuery query;
  (command == "REC.TEXT" ? query.texts : query.tombstones).push_back(argument);
  KV_ASSIGN_OR_RETURN(const std::vector<Record> found, table_.Find(query));
  return found.empty() ? "$-1\r\n" : EncodeRespString(found.front().Encode());
}

}  // namespace kvasir
