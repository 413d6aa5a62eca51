#include "store/records/record_commands.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <vector>

#include "io/log.h"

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

std::string SecondsLeft(const Record& record, TimeUs now) {
  return std::to_string(std::max<TimeUs>(0, record.expires_at - now) / 1'000'000 + 1);
}

// Redis gets version 1, because servers check the seal itself. `condition` is NX or XX.
void AddRedisText(RespPeer& peer, const Record& text, const char* condition, TimeUs now,
                  std::vector<RespPeer::Call>* calls) {
  const std::string seconds = SecondsLeft(text, now);
  calls->push_back({&peer, {"SET", RedisIndexKey(text), "", condition, "EX", seconds}});
  calls->push_back({&peer,
                    {"SET", RedisRecordKey(text.name, "text")},
                    std::make_shared<std::string>(text.Encode()),
                    {condition, "EX", seconds}});
}

// Redis itself compares the stamps, or a command that arrives late would undo a later clear.
Status SetRedisTombstone(RespPeer& peer, const Record& tombstone, TimeUs now) {
  constexpr const char* kKeepLatest =
      "local stamp = string.match(redis.call('GET', KEYS[1]) or '', '^%S+ %S+ %S+ %S+ %S+ (%d+) ') "
      "if stamp and tonumber(stamp) >= tonumber(ARGV[3]) then return 0 end "
      "return redis.call('SET', KEYS[1], ARGV[1], 'EX', ARGV[2])";
  const std::string key = RedisRecordKey(tombstone.name, "tombstone");
  RespPeer::Call call = {&peer,
                         {"EVAL", kKeepLatest, "1", key, tombstone.Encode(),
                          SecondsLeft(tombstone, now), std::to_string(tombstone.stamp)}};
  RespPeer::Run({&call, 1});
  if (!call.failed()) return OkStatus();
  if (call.server.host.empty()) return Internal("{}", call.reply.text);  // It has not replied.
  // Scripts may be forbidden.
  KV_ASSIGN_OR_RETURN(const RespReply held, peer.Ask({"GET", key}));
  const std::optional<Record> earlier = Record::Decode(held.text);
  if (earlier.has_value() && earlier->stamp >= tombstone.stamp) return OkStatus();
  KV_RETURN_IF_ERROR(
      peer.Ask({"SET", key, tombstone.Encode(), "EX", SecondsLeft(tombstone, now)}).status());
  // Other errors, such as LOADING or OOM, pass by themselves.
  if (call.reply.text.starts_with("NOPERM") || call.reply.text.starts_with("ERR")) {
    LogOnce(
        "warning: Redis refuses EVAL, so a delayed command can undo the erasure of stored "
        "responses; allow EVAL for this user");
  }
  return OkStatus();
}

// The expiry is part of the value. An extra hour saves rewriting the whole history in every turn.
Status RenewInRedis(RespPeer& peer, std::span<const std::string> names, TimeUs expires_at,
                    TimeUs now) {
  constexpr TimeUs kExtraUs = 3'600'000'000;
  std::vector<RespPeer::Call> reads, writes;
  for (const std::string& name : names)
    reads.push_back(FindRecordCall(peer, name, /*is_tombstone=*/false));
  RespPeer::Run(reads);
  for (const RespPeer::Call& read : reads) {
    if (read.failed()) return Internal("{}", read.reply.text);
    std::optional<Record> text = Record::Decode(read.reply.text);
    if (!text.has_value() || text->expires_at <= now || text->expires_at >= expires_at) continue;
    text->expires_at = expires_at + kExtraUs;
    AddRedisText(peer, *text, "XX", now, &writes);
  }
  return RunRecordCalls(std::move(writes));
}

}  // namespace

RespPeer::Call FindRecordCall(RespPeer& peer, const std::string& name, bool is_tombstone) {
  if (peer.is_node()) return {&peer, {is_tombstone ? "REC.TOMBSTONE" : "REC.TEXT", name}};
  return {&peer, {"GET", RedisRecordKey(name, is_tombstone ? "tombstone" : "text")}};
}

// It asks with INFO, because hosted services forbid CONFIG.
Status CheckKeepsTexts(RespPeer& peer) {
  if (peer.is_node()) return OkStatus();
  KV_ASSIGN_OR_RETURN(const std::vector<ServerAddress> masters, peer.Masters());
  for (const ServerAddress& master : masters) {
    std::vector<RespPeer::Call> calls = {
        {.peer = &peer, .words = {"INFO", "memory"}, .server = master},
        {.peer = &peer, .words = {"INFO", "persistence"}, .server = master}};
    RespPeer::Run(calls);
    const auto refusal = [](const std::string& reason) {
      return MakeStatus(StatusCode::kFailedPrecondition, reason);
    };
    for (const RespPeer::Call& call : calls) {
      if (!call.failed()) continue;
      const std::string& error = call.reply.text;
      const bool is_forbidden =
          !call.server.host.empty() && (error.starts_with("NOPERM") || error.starts_with("ERR"));
      return is_forbidden ? refusal("it refuses INFO") : Internal("{}", error);
    }
    if (calls[0].reply.text.find("\nmaxmemory_policy:noeviction") == std::string::npos)
      return refusal("its maxmemory-policy is not noeviction");
    if (calls[1].reply.text.find("\naof_enabled:1") == std::string::npos)
      return refusal("its appendonly is not yes");
  }
  return OkStatus();
}

StatusOr<TimeUs> MergeRecordAt(RespPeer& peer, const Record& record, TimeUs now, bool replaces) {
  if (!peer.is_node()) {
    std::vector<RespPeer::Call> calls;
    AddRedisText(peer, record, replaces ? "XX" : "NX", now, &calls);
    KV_RETURN_IF_ERROR(RunRecordCalls(std::move(calls)));
    return 0;
  }
  RespPeer::Call call = {
      &peer, {"REC.MERGE"}, std::make_shared<std::string>(record.EncodeWithChecksum())};
  RespPeer::Run({&call, 1});
  if (call.reply.text.starts_with("LEAVING"))
    return MakeStatus(StatusCode::kAborted, call.reply.text);
  if (call.reply.text.starts_with("ERR"))
    return MakeStatus(StatusCode::kFailedPrecondition, call.reply.text);
  if (call.failed()) return Internal("{}", call.reply.text);
  return std::clamp<TimeUs>(call.reply.number, 0, kNever / 2);
}

Status RenewRecordsAt(RespPeer& peer, const std::vector<std::string>& names, TimeUs expires_at,
                      TimeUs now) {
  if (!peer.is_node()) return RenewInRedis(peer, names, expires_at, now);
  const auto argument =
      std::make_shared<std::string>(fmt::format("{} {}", expires_at, fmt::join(names, "")));
  return RunRecordCalls({{&peer, {"REC.RENEW"}, argument}});
}

bool RemoteSweep::Step(RespPeer& peer, const Record& tombstone, TimeUs now) {
  if (has_ended_) return false;
  const StatusOr<bool> has_more =
      peer.is_node() ? StepAtNode(peer, tombstone, now) : StepInRedis(peer, tombstone, now);
  status_ = has_more.status();
  has_begun_ = true;
  has_ended_ = !has_more.value_or(false);
  return !has_ended_;
}

StatusOr<bool> RemoteSweep::StepAtNode(RespPeer& peer, const Record& tombstone, TimeUs now) {
  if (!has_begun_) {
    KV_ASSIGN_OR_RETURN(survivor_, MergeRecordAt(peer, tombstone, now));
    if (tombstone.cleared().empty()) return false;
  }
  RespPeer::Call call = {&peer, {"REC.SWEEP", tombstone.name}};
  RespPeer::Run({&call, 1});
  if (call.failed()) return Internal("{}", call.reply.text);
  return call.reply.number == 1;
}

StatusOr<bool> RemoteSweep::StepInRedis(RespPeer& peer, const Record& tombstone, TimeUs now) {
  if (tombstone.cleared().empty()) {
    KV_RETURN_IF_ERROR(RunRecordCalls({{&peer, {"UNLINK", RedisRecordKey(tombstone.name, "text")}},
                                       {&peer, {"UNLINK", RedisIndexKey(tombstone)}}}));
  } else {
    if (!has_begun_) {
      // A full Redis has room for it only afterwards.
      SetRedisTombstone(peer, tombstone, now).IgnoreError();
      KV_ASSIGN_OR_RETURN(masters_, peer.Masters());
    }
    if (!masters_.empty()) KV_RETURN_IF_ERROR(ScanPage(peer, tombstone, now));
    if (!masters_.empty()) return true;
  }
  KV_RETURN_IF_ERROR(SetRedisTombstone(peer, tombstone, now));
  return false;
}

Status RemoteSweep::ScanPage(RespPeer& peer, const Record& clear, TimeUs now) {
  const std::string pattern = RedisRecordKey("*", "of*:" + clear.name + ":*");
  KV_ASSIGN_OR_RETURN(
      const RespReply page,
      peer.Ask({"SCAN", cursor_, "MATCH", pattern, "COUNT", "1000"}, masters_.back()));
  if (page.elements.size() != 2) return Internal("its reply to SCAN is malformed");
  cursor_ = page.elements[0].text;
  if (cursor_ == "0") masters_.pop_back();
  std::vector<RespPeer::Call> unlinks;
  for (const RespReply& element : page.elements[1].elements) {
    const std::string& key = element.text;
    const TimeUs stamp = ParseRecordTime(key.substr(key.rfind(':') + 1)).value_or(0);
    if (stamp <= clear.stamp) {
      unlinks.push_back({&peer, {"UNLINK", key.substr(0, key.find('}')) + "}:text"}});
      unlinks.push_back({&peer, {"UNLINK", key}});
    } else if (stamp > now) {  // Earlier ones were stored during the scan.
      survivor_ = std::max(survivor_, stamp);
    }
  }
  return RunRecordCalls(std::move(unlinks));
}

}  // namespace kvasir
