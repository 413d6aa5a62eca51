#include "store/node/node_records.h"

#include <sys/eventfd.h>

#include <future>
#include <optional>
#include <utility>
#include <vector>

#include "store/redis/resp.h"

namespace kvasir {

NodeRecords::NodeRecords(RecordTable::Options options, int wake)
    : wake_(wake), table_(std::move(options)), thread_([this] {
        table_.Expire(UnixTimeUs()).IgnoreError();
        return TimeUs{60'000'000};
      }) {}

std::shared_ptr<const NodeRecords::Answer> NodeRecords::Begin(std::string command,
                                                              std::string argument) {
  auto answer = std::make_shared<Answer>();
  thread_.Post([this, answer, command = std::move(command), argument = std::move(argument)] {
    StatusOr<std::string> resp = Run(command, argument);
    answer->resp =
        resp.ok() ? *std::move(resp) : fmt::format("-ERR {}\r\n", MessageOf(resp.status()));
    answer->ready.store(true);
    ::eventfd_write(wake_, 1);
  });
  return answer;
}

void NodeRecords::With(const std::function<void(RecordTable&)>& job) {
  const auto task = std::make_shared<std::packaged_task<void(RecordTable&)>>(job);
  const std::future<void> done = task->get_future();
  thread_.Post([this, task] { (*task)(table_); });
  done.wait();
}

StatusOr<std::string> NodeRecords::Has(const Record& record) {
  RecordQuery query = {{}, {record.name}};
  if (!record.is_tombstone()) query = {{record.name}, record.TombstoneNames()};
  KV_ASSIGN_OR_RETURN(const std::vector<Record> found, table_.Find(query));
  for (const Record& held : found) {
    if (record.is_tombstone() ? held.stamp >= record.stamp : !held.is_tombstone()) return ":1\r\n";
    if (!record.is_tombstone() && held.Covers(record)) return EncodeRespString(held.Encode());
  }
  return ":0\r\n";
}

StatusOr<std::string> NodeRecords::Run(const std::string& command, const std::string& argument) {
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
