// RequestRecord: everything about one finished request on one log line, as key=value pairs or as a
// JSON object. No text of prompts unless the operator asked for it.
#ifndef KVASIR_DOOR_REQUEST_LOG_H_
#define KVASIR_DOOR_REQUEST_LOG_H_

#include <cstdint>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/mutex.h"
#include "door/key_counts.h"
#include "door/savings.h"
#include "http/server.h"
#include "kv/block_hash.h"
#include "protocol/ignored_field.h"
#include "protocol/reuse_loss.h"
#include "request/request.h"

namespace kvasir {

// How log and metrics show a request whose client left before its reply was complete.
inline constexpr int kClientLeftStatus = 499;
inline constexpr const char* kClientLeftMessage = "the client went away";

// What the log has only for requests that generate.
struct GenerationRecord {
  std::string model;
  std::string user;
  uint32_t tenant = 0;
  bool stream = false;
  uint32_t choices = 0;
  int32_t priority = 0;
  RequestSummary summary;  // Over all prompts: counts are sums, times are maxima.
  TimeUs saved_us = 0;     // The estimated prefill time of the cached tokens.
  std::optional<ReuseLoss> lost;
  std::string finish;                 // The choices' reasons: "stop", "length,stop".
  std::string prompt;                 // Only when prompts are logged.
  std::string ignored_fields;         // As IgnoredFieldLog::NewAmong returns them.
  std::vector<IgnoredField> omitted;  // The log has all names, and the last reason.
};

// What a router's log has for requests that it has passed on.
struct RelayRecord {
  std::string server;  // The one that was tried last.
  uint32_t attempts = 0;
  std::optional<TokenCounts> tokens;
};

struct RequestRecord {
  std::string request_id;
  std::string traceparent;  // Empty unless the request has a valid one.
  std::string peer;
  std::string method;
  std::string path;
  int status = 0;  // 499: the client left before its reply was complete.
  double total_ms = 0;
  std::string key;  // The name of the request's key; empty: it has none.
  std::optional<GenerationRecord> generation;
  std::optional<RelayRecord> relay;
  uint64_t resumed_tokens = 0;  // The part of the generated ones that abandoned attempts decoded.
  std::string error;            // Its message; empty: none.
};

// The record of a request that ends now.
RequestRecord BeginRecord(const HttpRequest& request, int status);
RequestRecord RecordOfRejection(const HttpRejection& rejection);

// The counts of one request that is charged with `tokens`. Its tiers are limited to the cached ones.
Savings SavingsOf(const GenerationRecord& generation, const TokenCounts& tokens);

// One line without its line break. Values that need it are quoted, line breaks escaped.
std::string FormatRecord(const RequestRecord& record, bool json);
// The same for people, with only the facts that apply. The caller escapes control characters.
std::string FormatShortRecord(const RequestRecord& record);

// Remembers which ignored fields the log has named, so that it names each once. Thread: any.
class IgnoredFieldLog {
 public:
  static constexpr size_t kMaxNames = 4096;  // Clients choose the names. Later ones are not logged.

  // The names that no earlier call had, with commas between them.
  std::string NewAmong(std::span<const IgnoredField> fields) KV_EXCLUDES(mutex_);

 private:
  Mutex mutex_;
  std::set<std::string> names_ KV_GUARDED_BY(mutex_);
};

// A prompt and one answer to it without their texts, for `kvasir trace`.
struct TracedRequest {
  int64_t received_ms = 0;  // Unix time.
  uint32_t input_tokens = 0;
  uint32_t output_tokens = 0;
  std::vector<uint64_t> blocks;  // TraceBlocks of the prompt.
};

// The tokens of a block in a trace.
inline constexpr uint32_t kTraceBlockTokens = 512;

// A number for each block of the prompt, which may end with a partial one. Equal numbers mean equal
// prompts up to the end of the block. They have 48 bits, so that the log stays short.
std::vector<uint64_t> TraceBlocks(const BlockHash& own_root, const Prompt& prompt);

// The beginning of every line that FormatTraced returns. No other line contains it, because quotes
// from clients are escaped.
inline constexpr std::string_view kTracedBegin = R"({"event":"trace",)";

// A line of a trace, without a line break (sim/trace.h describes the format).
std::string FormatTraced(const TracedRequest& request);

}  // namespace kvasir

#endif  // KVASIR_DOOR_REQUEST_LOG_H_
