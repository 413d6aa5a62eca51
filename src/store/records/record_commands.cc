#include "store/records/record_commands.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <vector>

namespace kvasir {
namespace {

std::string RedisRecordKey(std::string_view name, std::string_view kind) {
  return fmt::format("kvasir:{{{}}}:{}", name, kind);
}

// An empty key by which a clear finds the text.
std::string RedisIndexKey(const Record& record) {
  return RedisRecordKey(record.name,
                        fmt::format("of:{}:{}", fmt::join(record.ClearNames(), ":"), record.stamp));
}

Status RunRecordCalls(std::vector<RespPeer::Call> calls) {
  RespPeer::Run(calls);
  const auto failed = std::ranges::find_if(calls, &RespPeer::Call::failed);
  return failed == calls.end() ? OkStatus() : Internal("{}", failed->reply.text);
}

StatusOr<TimeUs> SweepRedisRecords(RespPeer& peer, const Record& clear) {
  const std::string pattern = RedisRecordKey("*", "of*:" + clear.name + ":*");
  TimeUs survivor = 0;
  KV_ASSIGN_OR_RETURN(const std::vector<ServerAddress> masters, peer.Masters());
  for (const ServerAddress& master : masters) {
    std::string cursor = "0";
    do {
      KV_ASSIGN_OR_RETURN(const RespReply page,
                          peer.Ask({"SCAN", cursor, "MATCH", pattern, "COUNT", "1000"}, master));
      if (page.elements.size() != 2) return Internal("its reply to SCAN is malformed");
      cursor = page.elements[0].text;
      std::vector<RespPeer::Call> unlinks;
      for (const RespReply& element : page.elements[1].elements) {
        const std::string& key = element.text;
        const TimeUs stamp = ParseRecordTime(key.substr(key.rfind(':') + 1)).value_or(0);
        if (stamp > clear.stamp) {
          survivor = std::max(survivor, stamp);
          continue;
        }
        unlinks.push_back({&peer, {"UNLINK", key.substr(0, key.find('}')) + "}:text"}});
        unlinks.push_back({&peer, {"UNLINK", key}});
      }
      KV_RETURN_IF_ERROR(RunRecordCalls(std::move(unlinks)));
    } while (cursor != "0");
  }
  return survivor;
}

StatusOr<TimeUs> MergeInRedis(RespPeer& peer, const Record& record, TimeUs now) {
  const std::string seconds =
      std::to_string(std::max<TimeUs>(0, record.expires_at - now) / 1'000'000 + 1);
  const std::string text_key = RedisRecordKey(record.name, "text");
  if (!record.is_tombstone()) {
    KV_RETURN_IF_ERROR(RunRecordCalls({{&peer, {"SET", RedisIndexKey(record), "", "EX", seconds}},
                                       {&peer,
                                        {"SET", text_key},
                                        std::make_shared<std::string>(record.Encode()),
                                        {"NX", "EX", seconds}}}));
    return 0;
  }
  // The texts go first, because a full Redis has no room for the tombstone before.
  TimeUs survivor = 0;
  if (!record.cleared().empty()) {
    KV_ASSIGN_OR_RETURN(survivor, SweepRedisRecords(peer, record));
  } else {
    KV_RETURN_IF_ERROR(RunRecordCalls(
        {{&peer, {"UNLINK", text_key}}, {&peer, {"UNLINK", RedisIndexKey(record)}}}));
  }
  const std::string key = RedisRecordKey(record.name, "tombstone");
  KV_ASSIGN_OR_RETURN(const RespReply held, peer.Ask({"GET", key}));
  const std::optional<Record> earlier = Record::Decode(held.text);
  if (!earlier.has_value() || earlier->stamp < record.stamp) {
    KV_RETURN_IF_ERROR(peer.Ask({"SET", key, record.Encode(), "EX", seconds}).status());
  }
  return survivor;
}

}  // namespace

RespPeer::Call FindRecordCall(RespPeer& peer, const std::string& name, bool is_tombstone) {
  if (peer.is_node()) return {&peer, {is_tombstone ? "REC.TOMBSTONE" : "REC.TEXT", name}};
  return {&peer, {"GET", RedisRecordKey(name, is_tombstone ? "tombstone" : "text")}};
}

bool IsFromOldNode(const RespPeer::Call& call) {
  return call.failed() && call.reply.text.starts_with("ERR unknown command 'REC.");
}

StatusOr<TimeUs> MergeRecordAt(RespPeer& peer, const Record& record, TimeUs now) {
  if (!peer.is_node()) return MergeInRedis(peer, record, now);
  RespPeer::Call call = {&peer, {"REC.MERGE"}, std::make_shared<std::string>(record.Encode())};
  RespPeer::Run({&call, 1});
  if (IsFromOldNode(call)) return Unimplemented("the storage node is too old for them; upgrade it");
  if (call.failed()) return Internal("{}", call.reply.text);
  return std::clamp<TimeUs>(call.reply.number, 0, kNever / 2);
}

}  // namespace kvasir
