#include "wire/reply_reader.h"

#include <algorithm>
#include <charconv>
#include <initializer_list>
#include <utility>

#include "base/strings.h"
#include "wire/body_fields.h"
#include "wire/fields.h"

namespace kvasir {
namespace {

constexpr size_t kNowhere = std::string_view::npos;
// The start of an event shows its kind. The rest may be long: log-probabilities, or the whole answer.
constexpr size_t kMaxLineBytes = 2048;
constexpr size_t kMaxUsageBytes = 2048;
// Quotes within JSON strings are escaped, so that such a text is always the name of a member.
constexpr std::string_view kUsageName = "\"usage\":", kSourcesName = "\"sources\":";

// The text from the value of the first member `name` on; empty if there is none.
std::string_view ValueOf(std::string_view json, std::string_view name) {
  const size_t found = json.find(name);
  return found == kNowhere ? std::string_view() : TrimLeft(json.substr(found + name.size()));
}

// Whether one of these members is a string that is not empty.
bool HasText(std::string_view json, std::initializer_list<std::string_view> names) {
  return std::any_of(names.begin(), names.end(), [json](std::string_view name) {
    const std::string_view value = ValueOf(json, name);
    return value.starts_with('"') && !value.starts_with("\"\"");
  });
}

// The length of the object at the start of `json`; 0 if it is not complete.
size_t ObjectBytes(std::string_view json) {
  int depth = 0;
  for (size_t i = 0; i < json.size(); ++i) {
    if (json[i] == '{') ++depth;
    if (json[i] == '}' && --depth == 0) return i + 1;
  }
  return 0;
}

// Only members at the top count, because events also repeat what the client has sent.
bool IsErrorEvent(std::string_view data) {
  if (data.find("\"error\"") == kNowhere && data.find("failed\"") == kNowhere) return false;
  const std::string_view type = MemberText(data, "type"), error = MemberText(data, "error");
  return type == "\"error\"" || type == "\"response.failed\"" || error.starts_with('{') ||
         (error.starts_with('"') && error.size() > 2);
}

bool BlamesRequest(std::string_view error) {
  if (error.find(kNotFiniteMessage) != kNowhere) return true;
  for (const char* name : {"response", "error"}) {
    if (const std::string_view inner = MemberText(error, name); !inner.empty()) error = inner;
  }
  for (std::string_view kind : {MemberText(error, "type"), MemberText(error, "code")}) {
    if (kind.starts_with('"')) kind.remove_prefix(1);
    for (const char* start :
         {"4", "invalid_", "timeout", "rate_limit", "request_too", "context_"}) {
      if (kind.starts_with(start)) return true;
    }
  }
  return false;
}

constexpr uint64_t kMaxTokens = 1'000'000'000;  // A reply that claims more is wrong.

// The number behind the last `"key":` that has one. Servers also use the names for other things.
std::optional<uint64_t> LastNumber(std::string_view text, std::string_view key) {
  for (size_t found = text.rfind(key); found != std::string_view::npos;
       found = found == 0 ? std::string_view::npos : text.rfind(key, found - 1)) {
    size_t at = found + key.size();
    while (at < text.size() && text[at] == ' ') ++at;
    uint64_t number = 0;
    const auto read = std::from_chars(text.data() + at, text.data() + text.size(), number);
    if (read.ec == std::errc() && number <= kMaxTokens) return number;
  }
  return std::nullopt;
}

}  // namespace

RouteUsage ReadRouteUsage(std::string_view tail) {
  const auto first_of = [tail](std::string_view name, std::string_view other) {
    const std::optional<uint64_t> number = LastNumber(tail, name);
    return number.has_value() ? number : LastNumber(tail, other);
  };
  RouteUsage usage;
  // The second names are those of /v1/responses and /v1/messages.
  usage.prompt_tokens = first_of("\"prompt_tokens\":", "\"input_tokens\":").value_or(0);
  usage.answer_tokens = first_of("\"completion_tokens\":", "\"output_tokens\":").value_or(0);
  usage.cached_tokens = LastNumber(tail, "\"cached_tokens\":");
  if (usage.cached_tokens.has_value()) return usage;
  usage.cached_tokens = LastNumber(tail, "\"cache_read_input_tokens\":");
  // Anthropic's input_tokens are only those that were neither read from its cache nor written to it.
  usage.prompt_tokens += usage.cached_tokens.value_or(0) +
                         LastNumber(tail, "\"cache_creation_input_tokens\":").value_or(0);
  return usage;
}

std::string_view ReplyReader::id() const {
  const std::string_view value = ValueOf(start_, "\"id\":");
  const size_t end = value.find('"', 1);
  return value.starts_with('"') && end != kNowhere ? value.substr(1, end - 1) : std::string_view();
}

void ReplyReader::Read(std::string_view piece) {
  start_.append(piece.substr(0, kMaxLineBytes - start_.size()));
  if (has_events_) ReadLines(piece);
  FindUsage(piece);
}

RouteUsage ReplyReader::usage() const {
  RouteUsage usage = usage_;
  usage.answer_tokens = std::max(usage.answer_tokens, token_events_);
  return usage;
}

void ReplyReader::ReadLines(std::string_view piece) {
  while (true) {
    const size_t end = piece.find('\n');
    line_.append(piece.substr(0, std::min(end, kMaxLineBytes - line_.size())));
    if (end == kNowhere) return;
    piece.remove_prefix(end + 1);
    last_line_ended_event_ = line_.empty() || line_ == "\r" || line_.starts_with('{');
    constexpr std::string_view kData = "data:";
    const std::string_view line = line_;
    if (line.starts_with(kData)) ReadEvent(TrimLeft(line.substr(kData.size())));
    if (line.starts_with('{')) ReadEvent(line);
    line_.clear();
  }
}

void ReplyReader::ReadEvent(std::string_view data) {
  data = data.substr(0, data.find(kSourcesName));  // Their texts are no tokens.
  const auto has = [data](std::string_view text) { return data.find(text) != kNowhere; };
  bool is_token = false;
  if (IsErrorEvent(data)) {
    if (!std::exchange(has_error_, true)) has_failed_ = !BlamesRequest(data);
  } else if (has("\"choices\":")) {
    is_token = HasText(data, {"\"content\":", "\"text\":", "\"reasoning_content\":",
                              "\"reasoning\":", "\"arguments\":", "\"name\":"});
  } else if (data.starts_with("{\"model\":") && has("\"created_at\":")) {
    is_token = HasText(data, {"\"content\":", "\"response\":", "\"thinking\":", "\"name\":"});
  } else if (has("\"delta\":")) {
    is_token = HasText(data, {"\"delta\":", "\"text\":", "\"thinking\":", "\"partial_json\":"});
  } else {
    // The events of other APIs are taken for tokens.
    is_token = !data.empty() && !data.starts_with("[DONE]") && !has("\"type\":") &&
               !has("\"response\":{") && !has("\"response\": {") && !has(kUsageName) &&
               !has("\"output_index\":") && !has("\"content_index\":");
  }
  ++event_count_;
  token_events_ += is_token ? 1 : 0;
}

void ReplyReader::FindUsage(std::string_view piece) {
  // A whole reply is a single large piece, which is not copied.
  const std::string joined = rest_.empty() ? std::string() : rest_ + std::string(piece);
  std::string_view text = rest_.empty() ? piece : joined;
  for (size_t found = 0; (found = text.find(kUsageName)) != kNowhere;) {
    text.remove_prefix(found);
    const std::string_view value = ValueOf(text, kUsageName).substr(0, kMaxUsageBytes);
    const size_t bytes = value.starts_with('{') ? ObjectBytes(value) : 0;
    if (bytes == 0 && text.size() < kMaxUsageBytes && (value.empty() || value.starts_with('{'))) {
      rest_ = text;
      return;
    }
    // Anthropic's streams tell the prompt tokens at their start, and the answer tokens at their end.
    const RouteUsage found_usage = ReadRouteUsage(value.substr(0, bytes));
    usage_.answer_tokens = std::max(usage_.answer_tokens, found_usage.answer_tokens);
    if (found_usage.prompt_tokens > 0) {
      usage_.prompt_tokens = found_usage.prompt_tokens;
      usage_.cached_tokens = found_usage.cached_tokens;
    }
    text.remove_prefix(kUsageName.size());
  }
  size_t begun = std::min(text.size(), kUsageName.size());
  while (!text.ends_with(kUsageName.substr(0, begun))) --begun;
  rest_ = kUsageName.substr(0, begun);
}

}  // namespace kvasir
