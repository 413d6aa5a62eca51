#include "protocol/cache/kv_schema.h"

#include <algorithm>
#include <utility>

#include "base/strings.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

constexpr size_t kMaxKvNameBytes = 1024;

std::optional<ApiError> ReadListField(std::string_view name, const std::string& value,
                                      KvListRequest* out) {
  if (name == "limit") {
    const std::optional<uint64_t> limit = ParseNumber<uint64_t>(value);
    if (!limit.has_value() || *limit < 1 || *limit > kMostKvEntries) {
      return BadField(name, "'limit' must be a whole number from 1 to {}", kMostKvEntries);
    }
    out->limit = static_cast<uint32_t>(*limit);
  } else if (name == "cursor") {
    const std::optional<uint64_t> at = ParseNumber<uint64_t>(value, 16);
    if (!at.has_value()) {
      return BadField(name, "'cursor' must be the 'next_cursor' of the page before");
    }
    out->cursor = *at;
  } else if (name == "cache_salt") {
    if (value.size() > kMaxKvNameBytes || !ValidateUtf8(value).ok()) {
      return BadField(name, "'cache_salt' must be UTF-8 of at most {} bytes", kMaxKvNameBytes);
    }
    out->cache_salt = value;
  }
  return std::nullopt;
}

// An ignored field could have been meant to narrow the clear, which would then erase too much.
std::optional<ApiError> CheckNothingIsIgnored(const RequestFields& fields, std::string_view query) {
  const auto refuse = [](std::string_view name, std::string_view place) {
    return BadField(name,
                    "'{}' in the {} does not choose what to clear, so nothing was erased. Remove "
                    "it; a clear takes only 'cache_salt', 'all_salts', 'model' and an admin's "
                    "'key' in its JSON body",
                    name, place);
  };
  for (const std::string_view pair : SplitWords(query, "&")) {
    const std::string_view name = pair.substr(0, pair.find('='));
    // Clients for Azure add this one to every URL.
    if (name != "api-version") return refuse(RepairUtf8(name), "query");
  }
  if (!fields.body().is(jinja::Kind::kDict)) return std::nullopt;
  // A null counts too: it is what a script sends whose lookup of the user has failed.
  for (const auto& [key, value] : fields.body().dict().entries) {
    const std::string_view name = key.view();
    if (name == "key" && (!value.is(jinja::Kind::kString) || value.view().empty()))
      return BadField("key", "'key' must be the name of a key; nothing was erased");
    if (name != "model" && name != "cache_salt" && name != "all_salts" && name != "key")
      return refuse(RepairUtf8(name.substr(0, kMaxKvNameBytes)), "body");
  }
  return std::nullopt;
}

}  // namespace

std::optional<ApiError> ParseKvListRequest(std::string_view query, KvListRequest* out) {
  for (const std::string_view field : SplitWords(query, "&")) {
    const size_t equals = std::min(field.find('='), field.size());
    const std::string_view name = field.substr(0, equals);
    const std::string_view sent = field.substr(std::min(field.size(), equals + 1));
    if (HasMalformedPercentCode(sent))
      return BadField(name, "the query holds a malformed percent code");
    const std::string value = PercentDecoded(ReplaceAll(sent, "+", " "));
    std::optional<ApiError> error = ReadListField(name, value, out);
    if (error.has_value()) return error;
  }
  return std::nullopt;
}

std::optional<ApiError> ParseKvPrefixRequest(std::string_view body, const SchemaContext& context,
                                             KvPrefixRequest* out) {
  RequestFields fields(body, "prompt");
  fields.ReadString("model", kMaxKvNameBytes, &out->model);
  fields.ReadString("cache_salt", kMaxKvNameBytes, &out->cache_salt);
  double seconds = 0;
  if (fields.ReadNumber("ttl_s", 1.0, kMostPinSeconds, &seconds)) {
    out->ttl_us = static_cast<TimeUs>(seconds * 1e6);
  }
  fields.ReadBool("parse_special", &out->parse_special);
  fields.ReadBool("add_special_tokens", &out->add_special);
  const bool messages = fields.Has("messages");
  const int given = int{messages} + int{fields.Has("prompt")} + int{fields.Has("hash")};
  if (given != 1) {
    fields.Fail(BadField("", "Give {} of 'messages', 'prompt' and 'hash'",
                         given == 0 ? "one" : "only one"));
  }
  std::string hex;
  if (fields.ReadString("hash", kMaxKvNameBytes, &hex)) {
    out->hash = BlockHashFromHex(hex);
    if (!out->hash.has_value()) {
      fields.Fail(BadField("hash", "'hash' must be 64 hexadecimal digits, as GET /v1/kv has them"));
    }
  }
  std::vector<PromptInput> prompts;
  if (fields.ReadPrompts("prompt", context.vocab_size, 1, &prompts)) {
    out->prompt = std::move(prompts.front());
  }
  if (fields.error().has_value() || !messages) return fields.error();
  SchemaContext for_prefix = context;
  for_prefix.follows_ollama = false;  // A final answer is whole.
  ReadChatPrompt(fields, for_prefix, &out->chat.emplace());
  // The next message may have any role, so the prompt does not begin the assistant's answer.
  if (!fields.Has("add_generation_prompt")) out->chat->chat.add_generation_prompt = false;
  return fields.error();
}

std::optional<ApiError> ParseKvClearRequest(std::string_view body, std::string_view query,
                                            KvClearRequest* out) {
  RequestFields fields(body.empty() ? "{}" : body);
  // A client that names a prefix wants to clear only that one, and must not lose the rest.
  for (const char* name : {"messages", "prompt", "hash"}) {
    if (!fields.Has(name)) continue;
    fields.Fail(BadField(name,
                         "'{}' is not allowed here: clearing removes everything that this key and "
                         "cache_salt have cached, not a single prompt",
                         name));
  }
  fields.ReadString("model", kMaxKvNameBytes, &out->model);
  fields.ReadString("cache_salt", kMaxKvNameBytes, &out->cache_salt);
  fields.ReadBool("all_salts", &out->all_salts);
  fields.ReadString("key", kMaxKvNameBytes, &out->key);
  fields.Fail(CheckNothingIsIgnored(fields, query));
  return fields.error();
}

std::string FormatKvCursor(uint64_t cursor) { return fmt::format("{:x}", cursor); }

}  // namespace kvasir
