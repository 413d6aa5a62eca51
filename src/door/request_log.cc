#include "door/request_log.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/counted.h"
#include "base/json.h"

namespace kvasir {
namespace {

// Messages may quote what the client sent.
constexpr size_t kMaxErrorBytes = 300;
constexpr size_t kMaxPathBytes = 300;

double Rounded(double ms) { return std::round(ms * 10.0) / 10.0; }

double Milliseconds(TimeUs us) { return Rounded(static_cast<double>(us) / 1000.0); }

const char* NameOf(RequestEnd end) {
  switch (end) {
    case RequestEnd::kFinished:
      return "finished";
    case RequestEnd::kCancelled:
      return "cancelled";
    case RequestEnd::kTimedOut:
      return "timed_out";
    case RequestEnd::kShutDown:
      return "shut_down";
    case RequestEnd::kNoMemory:
      return "no_memory";
    case RequestEnd::kNotFinite:
      return "not_finite";
    case RequestEnd::kRunnerFailed:
      return "stage_failed";
  }
  return "?";
}

// Such as "disk:no_room,remote:failed". A store that lacks a new prompt needs no remark.
std::string SkipsText(const StoreSkips& skips) {
  std::string text;
  for (size_t kind = 0; kind < skips.size(); ++kind) {
    if (skips[kind] <= StoreSkip::kNotHeld) continue;
    text += fmt::format("{}{}:{}", text.empty() ? "" : ",", kStoreKindNames[kind],
                        kStoreSkipNames[static_cast<size_t>(skips[kind])]);
  }
  return text;
}

Json ToJson(const RequestRecord& record) {
  Json json;
  json["event"] = "request";
  json["id"] = record.request_id;
  if (!record.traceparent.empty()) json["traceparent"] = record.traceparent;
  json["peer"] = record.peer;
  json["method"] = record.method;
  json["path"] = record.path.substr(0, kMaxPathBytes);
  json["status"] = record.status;
  json["total_ms"] = Rounded(record.total_ms);
  if (!record.key.empty()) json["key"] = record.key;
  if (record.relay.has_value()) {
    json["server"] = record.relay->server;
    json["attempts"] = record.relay->attempts;
    if (const std::optional<TokenCounts>& tokens = record.relay->tokens) {
      json["prompt_tokens"] = tokens->prompt;
      json["cached_tokens"] = tokens->cached;
      json["generated_tokens"] = tokens->generated;
    }
  }
  if (record.generation.has_value()) {
    const GenerationRecord& g = *record.generation;
    json["model"] = g.model;
    if (!g.user.empty()) json["user"] = g.user;
    json["tenant"] = g.tenant;
    json["stream"] = g.stream;
    json["choices"] = g.choices;
    json["priority"] = g.priority;
    json["end"] = NameOf(g.summary.end);
    json["finish"] = g.finish;
    json["prompt_tokens"] = g.summary.prompt_tokens;
    json["cached_tokens"] = g.summary.cached_tokens;
    json["host_tokens"] = g.summary.stored_tokens.host;
    json["disk_tokens"] = g.summary.stored_tokens.disk;
    json["remote_tokens"] = g.summary.stored_tokens.remote;
    if (const std::string skips = SkipsText(g.summary.store_skips); !skips.empty())
      json["not_loaded"] = skips;
    if (g.saved_us > 0) json["saved_ms"] = Milliseconds(g.saved_us);
    if (g.lost.has_value()) {
      json["lost_tokens"] = g.lost->tokens;
      json["lost_cause"] = WordsOf(g.lost->cause).name;
    }
    json["generated_tokens"] = g.summary.generated_tokens;
    json["draft_tokens"] = g.summary.draft_tokens;
    json["accepted_draft_tokens"] = g.summary.accepted_draft_tokens;
    json["preemptions"] = g.summary.preemptions;
    json["queue_ms"] = Milliseconds(g.summary.queue_us);
    json["prefill_ms"] = Milliseconds(g.summary.prefill_us);
    json["decode_ms"] = Milliseconds(g.summary.decode_us);
    if (!g.ignored_fields.empty()) json["ignored_fields"] = g.ignored_fields;
    if (!g.omitted.empty()) {
      json["omitted"] = JoinedNames(g.omitted);
      json["omitted_reason"] = g.omitted.back().reason;
    }
    if (!g.prompt.empty()) json["prompt"] = g.prompt;
  }
  if (record.resumed_tokens > 0) json["resumed_tokens"] = record.resumed_tokens;
  if (!record.error.empty()) json["error"] = record.error.substr(0, kMaxErrorBytes);
  return json;
}

bool NeedsQuotes(const std::string& value) {
  if (value.empty()) return true;
  for (const char c : value) {
    // Beyond ASCII: bytes that are no UTF-8 are replaced where values are quoted.
    const auto byte = static_cast<unsigned char>(c);
    if (byte <= ' ' || byte >= 0x7F || c == '"' || c == '=' || c == '\\') return true;
  }
  return false;
}

// The header's version, trace id, parent id and flags; empty if it is missing, repeated or invalid.
// Source: W3C Trace Context, section 3.2.
std::string_view TraceParentOf(const HttpHeaders& headers) {
  constexpr std::string_view kZeros = "00-00000000000000000000000000000000-0000000000000000-00";
  std::string_view text;
  for (const auto& [name, value] : headers) {
    if (!EqualsIgnoreCase(name, "traceparent")) continue;
    if (!text.empty()) return {};
    text = value;
  }
  // Later versions may append fields.
  if (text.size() > kZeros.size() && text[kZeros.size()] == '-' && !text.starts_with("00"))
    text = text.substr(0, kZeros.size());
  const bool has_form = std::ranges::equal(text, kZeros, [](char c, char form) {
    return form == '-' ? c == '-' : (c >= '0' && c <= '9') || (c >= 'a' && c <= 'f');
  });
  if (!has_form || text.starts_with("ff")) return {};
  const bool has_ids =
      text.substr(3, 32) != kZeros.substr(3, 32) && text.substr(36, 16) != kZeros.substr(36, 16);
  return has_ids ? text : std::string_view();
}

std::string ShortTokens(const TokenCounts& tokens, const std::string& hit) {
  if (tokens.prompt == 0) return "";
  std::string text = ", " + Counted(tokens.prompt, "prompt token");
  if (tokens.cached > 0) text += fmt::format(" ({})", hit);
  if (tokens.generated > 0) text += fmt::format(", {} generated", tokens.generated);
  return text;
}

std::string ShortGeneration(const GenerationRecord& generation, uint64_t resumed_tokens) {
  const RequestSummary& summary = generation.summary;
  std::string text = ", " + generation.model.substr(0, kMaxPathBytes);
  const TokenCounts tokens = {summary.prompt_tokens, summary.cached_tokens,
                              summary.generated_tokens};
  text += ShortTokens(tokens, DescribeCacheHit(SavingsOf(generation, tokens)));
  const uint64_t untimed = resumed_tokens + generation.choices;  // Prefill gives each choice one.
  if (summary.generated_tokens > untimed && summary.decode_us > 0) {
    const auto decoded = static_cast<double>(summary.generated_tokens - untimed);
    text += fmt::format(" at {:.1f}/s", decoded * 1e6 / static_cast<double>(summary.decode_us));
  }
  if (const std::optional<ReuseLoss>& lost = generation.lost)
    text += fmt::format(", {} lost ({})", lost->tokens, WordsOf(lost->cause).name);
  if (!generation.ignored_fields.empty()) text += ", ignored " + generation.ignored_fields;
  if (!generation.omitted.empty()) text += ", omitted " + JoinedNames(generation.omitted);
  return text;
}

}  // namespace

RequestRecord BeginRecord(const HttpRequest& request, int status) {
  RequestRecord record = RecordOfRejection(
      {request.peer, request.request_id, request.method, request.path, status, ""});
  record.traceparent = TraceParentOf(request.headers);
  record.total_ms = static_cast<double>(SteadyClock().Now() - request.received_us) / 1000.0;
  return record;
}

RequestRecord RecordOfRejection(const HttpRejection& rejection) {
  RequestRecord record;
  record.request_id = rejection.request_id;
  record.peer = rejection.peer;
  record.method = rejection.method;
  record.path = rejection.path;
  record.status = rejection.status;
  record.error = rejection.message;
  return record;
}

Savings SavingsOf(const GenerationRecord& generation, const TokenCounts& tokens) {
  const StoredTokens& stored = generation.summary.stored_tokens;
  // A continued answer may have loaded more than its first attempt had found.
  const uint64_t host = std::min(stored.host, tokens.cached);
  const uint64_t disk = std::min(stored.disk, tokens.cached - host);
  return {.requests = 1,
          .prompt_tokens = tokens.prompt,
          .cached_tokens = tokens.cached,
          .host_tokens = host,
          .disk_tokens = disk,
          .remote_tokens = std::min(stored.remote, tokens.cached - host - disk),
          .generated_tokens = tokens.generated,
          .saved_ms = static_cast<uint64_t>(generation.saved_us + 500) / 1000};
}

std::string FormatRecord(const RequestRecord& record, bool json) {
  const Json fields = ToJson(record);
  if (json) return DumpJson(fields);
  std::string line;
  for (const auto& [key, value] : fields.items()) {
    if (!line.empty()) line.push_back(' ');
    line += key;
    line.push_back('=');
    if (value.is_string() && !NeedsQuotes(value.get_ref<const std::string&>())) {
      line += value.get_ref<const std::string&>();
    } else {
      line += DumpJson(value);  // A JSON string is quoted and escaped as we need it.
    }
  }
  return line;
}

std::string FormatShortRecord(const RequestRecord& record) {
  // A request that could not be read has no method and path.
  std::string line = record.method.empty()
                         ? "request"
                         : record.method + " " + record.path.substr(0, kMaxPathBytes);
  line += record.total_ms < 1000
              ? fmt::format(" {} in {:.0f} ms", record.status, record.total_ms)
              : fmt::format(" {} in {:.1f} s", record.status, record.total_ms / 1000);
  if (!record.key.empty()) line += ", key " + record.key;
  if (const std::optional<RelayRecord>& relay = record.relay) {
    const TokenCounts tokens = relay->tokens.value_or(TokenCounts());
    line += ", " + relay->server + ShortTokens(tokens, fmt::format("{} cached", tokens.cached));
  }
  if (record.generation.has_value())
    line += ShortGeneration(*record.generation, record.resumed_tokens);
  if (record.resumed_tokens > 0) line += fmt::format(", {} resumed", record.resumed_tokens);
  if (!record.error.empty()) line += ": " + record.error.substr(0, kMaxErrorBytes);
  return line;
}

std::string IgnoredFieldLog::NewAmong(std::span<const IgnoredField> fields) {
  std::string text;
  if (fields.empty()) return text;
  MutexLock lock(mutex_);
  for (const IgnoredField& field : fields) {
    if (names_.size() == kMaxNames || !names_.insert(field.name).second) continue;
    if (!text.empty()) text += ',';
    text += field.name;
  }
  return text;
}

std::vector<uint64_t> TraceBlocks(const BlockHash& own_root, const Prompt& prompt) {
  const auto [root, marks] = ChainOf(own_root, prompt);
  std::vector<BlockHash> names = HashBlocks(root, prompt.tokens, kTraceBlockTokens, marks);
  const size_t begin = names.size() * kTraceBlockTokens;
  if (const auto rest = std::span(prompt.tokens).subspan(begin); !rest.empty()) {
    names.push_back(ChildHash(names.empty() ? root : names.back(), rest,
                              MarksWithin(marks, begin, rest.size())));
  }
  std::vector<uint64_t> blocks;
  for (const BlockHash& name : names) {
    uint64_t number = 0;
    for (size_t i = 0; i < 6; ++i) number = number << 8 | name.bytes[i];
    blocks.push_back(number);
  }
  return blocks;
}

std::string FormatTraced(const TracedRequest& request) {
  return fmt::format(R"({}"timestamp":{},"input_length":{},"output_length":{},"hash_ids":[{}]}})",
                     kTracedBegin, request.received_ms, request.input_tokens, request.output_tokens,
                     fmt::join(request.blocks, ","));
}

}  // namespace kvasir
