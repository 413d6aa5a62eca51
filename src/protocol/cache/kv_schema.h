// Requests to /v1/kv and its sub-paths, as typed values. docs/api/CACHE.md lists the fields.
// Thread: pure functions.
#ifndef KVASIR_PROTOCOL_CACHE_KV_SCHEMA_H_
#define KVASIR_PROTOCOL_CACHE_KV_SCHEMA_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "protocol/error.h"
#include "protocol/openai/schema.h"

namespace kvasir {

inline constexpr uint32_t kMostKvEntries = 1000;
inline constexpr double kMostPinSeconds = 30.0 * 86'400;

struct KvListRequest {
  uint32_t limit = 100;
  uint64_t cursor = 0;  // As KvCursor::at.
  std::string cache_salt;
};

// Names a prefix in one of three ways.
struct KvPrefixRequest {
  std::string model;  // Empty: not named.
  std::string cache_salt;
  std::optional<BlockHash> hash;
  std::optional<PromptInput> prompt;
  bool parse_special = true;  // As for completions, like the next.
  bool add_special = true;
  std::optional<ChatPromptInput> chat;
  TimeUs ttl_us = 3'600'000'000;
};

struct KvClearRequest {
  std::string model;
  std::string cache_salt;
  bool all_salts = false;  // Then `cache_salt` means nothing.
  std::string key = {};  // The name of the key whose data an admin erases. Empty: the sender's own.
};

// Each function returns an error, or fills `out` and returns nullopt. `query` is as sent.
std::optional<ApiError> ParseKvListRequest(std::string_view query, KvListRequest* out);
std::optional<ApiError> ParseKvPrefixRequest(std::string_view body, const SchemaContext& context,
                                             KvPrefixRequest* out);
// An empty body is an empty object.
std::optional<ApiError> ParseKvClearRequest(std::string_view body, std::string_view query,
                                            KvClearRequest* out);

// The cursor as a client gets it and sends it back.
std::string FormatKvCursor(uint64_t cursor);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_CACHE_KV_SCHEMA_H_
