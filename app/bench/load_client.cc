#include "bench/load_client.h"

#include <fmt/format.h>

#include <algorithm>
#include <chrono>
#include <nlohmann/json.hpp>
#include <thread>
#include <utility>

#include "base/json.h"
#include "io/terminal.h"

namespace kvasir {
namespace {

constexpr size_t kMessageBytes = 200;
constexpr size_t kMaxLineBytes = 16 << 20;  // A longer line is no event.

// The member `key` of an object; null if it is absent or `json` is no object.
const SortedJson& Member(const SortedJson& json, const char* key) {
  static const SortedJson null;
  if (!json.is_object()) return null;
  const auto found = json.find(key);
  return found == json.end() ? null : *found;
}

// Sets *out if `json` is a count.
bool ReadCount(const SortedJson& json, uint64_t* out) {
  if (!json.is_number_unsigned()) return false;
  *out = json.get<uint64_t>();
  return true;
}

// Appends a text; true if it is not empty.
bool AppendText(const SortedJson& json, std::string* out) {
  if (!json.is_string()) return false;
  const std::string& text = json.get_ref<const std::string&>();
  out->append(text);
  return !text.empty();
}

// {"error": {"message": ...}}, {"error": "..."}, {"message": "..."} or the text itself.
std::string ErrorText(std::string_view body) {
  const SortedJson json = ReadSortedJson(body);
  const SortedJson& error = Member(json, "error");
  std::string text;
  if (AppendText(Member(error, "message"), &text) || AppendText(error, &text) ||
      AppendText(Member(json, "message"), &text)) {
    return text;
  }
  return std::string(body.substr(0, kMessageBytes));
}

// Only the first error of a request counts.
void SetError(std::string_view kind, std::string_view message, LoadRecord* record) {
  if (!record->error.empty()) return;
  record->error = kind;
  record->message = message.substr(0, kMessageBytes);
  for (char& c : record->message) {
    if (static_cast<unsigned char>(c) < ' ' || c == '\x7f') c = ' ';
  }
}

// Reads the event stream of one answer, as its bytes arrive, into a record.
class AnswerReader {
 public:
  // Both outlive the object.
  AnswerReader(LoadRecord* record, std::string* answer) : record_(*record), answer_(*answer) {}

  // `now_s` is the arrival of `bytes`. False if reading on is useless: this is no event stream, or
  // it reported an error.
  bool Feed(std::string_view bytes, double now_s) {
    head_.append(bytes.substr(0, kMessageBytes - std::min(kMessageBytes, head_.size())));
    buffer_.append(bytes);
    size_t begin = 0;
    for (size_t end; (end = buffer_.find('\n', begin)) != std::string::npos; begin = end + 1) {
      std::string_view line = std::string_view(buffer_).substr(begin, end - begin);
      // Other fields, comments and the empty line after each event do not matter here.
      if (line.substr(0, 5) != "data:") continue;
      line.remove_prefix(5);
      if (!line.empty() && line.back() == '\r') line.remove_suffix(1);
      if (!line.empty() && line.front() == ' ') line.remove_prefix(1);
      if (!OnEvent(line, now_s)) return false;
    }
    buffer_.erase(0, begin);
    return buffer_.size() <= kMaxLineBytes;
  }

  // Sets the record's error if the stream has ended before the answer.
  void Finish() {
    if (event_count_ == 0) {
      SetError("no event stream", ErrorText(head_), &record_);
    } else if (!finished_) {
      SetError("answer cut short", "the stream ended without a finish reason", &record_);
    }
  }

 private:
  bool OnEvent(std::string_view text, double now_s) {
    ++event_count_;
    if (text == "[DONE]") {
      finished_ = true;
      return true;
    }
    const SortedJson json = ReadSortedJson(text);
    if (!json.is_object()) {
      SetError("malformed event", text, &record_);
      return false;
    }
    const SortedJson& type = Member(json, "type");
    if (!Member(json, "error").is_null() || type == "error" || type == "response.failed") {
      const SortedJson& response = Member(json, "response");
      SetError("error in the stream",
               ErrorText(response.is_null() ? text : DumpSortedJson(response)), &record_);
      return false;
    }
    if (type.is_string()) {
      if (ReadTypedEvent(type.get_ref<const std::string&>(), json))
        record_.piece_s.push_back(now_s);
      return true;
    }
    ReadUsage(json);
    const SortedJson& choices = Member(json, "choices");
    if (!choices.is_array()) return true;
    for (const SortedJson& choice : choices) {
      if (ReadChoice(choice)) record_.piece_s.push_back(now_s);
      if (Member(choice, "finish_reason").is_string()) finished_ = true;
    }
    return true;
  }

  // True if the choice, of a chat or a completion, has any text.
  bool ReadChoice(const SortedJson& choice) {
    if (AppendText(Member(choice, "text"), &answer_)) return true;
    const SortedJson& delta = Member(choice, "delta");
    if (AppendText(Member(delta, "content"), &answer_)) return true;
    // Reasoning and tool calls arrive like text, but the next turn does not repeat them.
    for (const char* key : {"reasoning_content", "reasoning", "refusal"}) {
      std::string thought;
      if (AppendText(Member(delta, key), &thought)) return true;
    }
    const SortedJson& calls = Member(delta, "tool_calls");
    return calls.is_array() && !calls.empty();
  }

  // An event of messages or responses; true if it has any text.
  bool ReadTypedEvent(std::string_view type, const SortedJson& json) {
    const SortedJson& delta = Member(json, "delta");
    if (type == "response.output_text.delta") return AppendText(delta, &answer_);
    if (type == "content_block_delta") AppendText(Member(delta, "text"), &answer_);
    if (type == "content_block_delta" || type.ends_with(".delta")) return true;
    finished_ |=
        type == "message_stop" || type == "response.completed" || type == "response.incomplete";
    const bool anthropic = type.starts_with("message_");
    const SortedJson& usage = Member(
        type == "message_delta" ? json : Member(json, anthropic ? "message" : "response"), "usage");
    ReadCount(Member(usage, "output_tokens"), &record_.output_tokens);
    if (!ReadCount(Member(usage, "input_tokens"), &record_.prompt_tokens)) return false;
    record_.has_usage = true;
    record_.has_cached =
        ReadCount(anthropic ? Member(usage, "cache_read_input_tokens")
                            : Member(Member(usage, "input_tokens_details"), "cached_tokens"),
                  &record_.cached_tokens);
    if (anthropic) {  // Its input_tokens are only those that were neither read nor written.
      uint64_t written = 0;
      ReadCount(Member(usage, "cache_creation_input_tokens"), &written);
      record_.prompt_tokens += written + (record_.has_cached ? record_.cached_tokens : 0);
    }
    return false;
  }

  void ReadUsage(const SortedJson& json) {
    const SortedJson& usage = Member(json, "usage");
    if (ReadCount(Member(usage, "prompt_tokens"), &record_.prompt_tokens) &&
        ReadCount(Member(usage, "completion_tokens"), &record_.output_tokens)) {
      record_.has_usage = true;
    }
    const SortedJson& details = Member(usage, "prompt_tokens_details");
    if (ReadCount(Member(details, "cached_tokens"), &record_.cached_tokens) ||
        ReadCount(Member(Member(json, "timings"), "cache_n"), &record_.cached_tokens)) {
      record_.has_cached = true;
    }
  }

  LoadRecord& record_;
  std::string& answer_;
  std::string buffer_;  // An incomplete line.
  std::string head_;    // The first bytes, for messages.
  size_t event_count_ = 0;
  bool finished_ = false;  // A finish reason or [DONE] has come.
};

HttpClient::Options ClientOptions(const LoadTarget& target) {
  HttpClient::Options options;
  options.idle_timeout = std::chrono::milliseconds(static_cast<int64_t>(target.timeout_s * 1e3));
  options.connect_timeout = std::min(options.connect_timeout, options.idle_timeout);
  return options;
}

HttpClientRequest Request(const LoadTarget& target, const char* method, const std::string& path) {
  HttpClientRequest request;
  request.method = method;
  request.target = target.url.path + path;
  request.headers.Add("Content-Type", "application/json");
  if (!target.api_key.empty()) request.headers.Add("Authorization", "Bearer " + target.api_key);
  return request;
}

std::string_view KindOf(const Status& transport_error, bool has_connected) {
  if (!has_connected && transport_error.code() != StatusCode::kCancelled) return "connect";
  switch (transport_error.code()) {
    case StatusCode::kCancelled:
      return LoadClient::kCancelledError;
    case StatusCode::kDeadlineExceeded:
      return "timeout";
    case StatusCode::kInvalidArgument:
      return "not HTTP";
    default:
      return "connection lost";
  }
}

// The JSON of a 200; kUnavailable otherwise.
StatusOr<SortedJson> Exchange(const LoadTarget& target, const HttpClientRequest& request) {
  HttpClient client(target.url.server().host, target.url.server().port, ClientOptions(target));
  const StatusOr<HttpResponse> response = client.Send(request);
  if (!response.ok()) {
    return MakeStatus(StatusCode::kUnavailable, MessageOf(response.status()));
  }
  if (response->status != 200) {
    return MakeStatus(StatusCode::kUnavailable, "{} port {}: {} {} answered {}: {}",
                      target.url.server().host, target.url.server().port, request.method,
                      request.target, response->status, ErrorText(response->body));
  }
  return ReadSortedJson(response->body);
}

}  // namespace

LoadClient::LoadClient(const LoadTarget& target)
    : target_(target),
      http_(target.url.server().host, target.url.server().port, ClientOptions(target)) {}

LoadRecord LoadClient::Ask(const LoadRequest& load, double epoch_s, double intended_s,
                           std::string* answer) {
  LoadRecord record;
  record.intended_s = intended_s;
  answer->clear();
  HttpClientRequest request = Request(target_, "POST", PathOf(target_.endpoint));
  request.headers.Add("Accept", "text/event-stream");
  if (target_.endpoint == LoadEndpoint::kMessages)
    request.headers.Add("anthropic-version", "2023-06-01");
  Json body = BodyOf(load, target_.endpoint);
  body["model"] = target_.model;
  if (target_.ignore_eos) body["ignore_eos"] = true;
  request.body = DumpJson(body);
  const double sent_s = NowSeconds() - epoch_s;
  AnswerReader reader(&record, answer);
  bool late = false;
  const StatusOr<HttpResponse> response = http_.Stream(request, [&](std::string_view bytes) {
    const double now_s = NowSeconds() - epoch_s;
    late = now_s - sent_s > target_.timeout_s;
    return reader.Feed(bytes, now_s) && !late;
  });
  if (!response.ok()) {
    SetError(KindOf(response.status(), http_.has_connected()), MessageOf(response.status()),
             &record);
  } else if (response->status / 100 != 2) {
    SetError(fmt::format("HTTP {}", response->status), ErrorText(response->body), &record);
  } else if (late) {
    SetError("timeout", fmt::format("not done after {} s", target_.timeout_s), &record);
  } else {
    reader.Finish();
  }
  record.end_s = NowSeconds() - epoch_s;
  if (!record.has_usage) record.output_tokens = record.piece_s.size();
  return record;
}

Status AwaitReady(const LoadTarget& target) {
  constexpr std::chrono::milliseconds kPause(100);
  HttpClient client(target.url.server().host, target.url.server().port, ClientOptions(target));
  ProgressBar bar(
      fmt::format("waiting for {} port {}", target.url.server().host, target.url.server().port));
  const double start_s = NowSeconds();
  for (const char* path : {"/ready", "/health", "/v1/models"}) {
    for (;;) {
      const StatusOr<HttpResponse> response = client.Send(Request(target, "GET", path));
      if (!response.ok()) return OkStatus();
      if (response->status == 404) break;  // Another path may tell.
      if (response->status != 503) return OkStatus();
      const double share = (NowSeconds() - start_s) / target.timeout_s;
      if (share >= 1.0) {
        return MakeStatus(StatusCode::kDeadlineExceeded,
                          "{} port {}: not ready after {} s (--timeout): {}",
                          target.url.server().host, target.url.server().port, target.timeout_s,
                          ErrorText(response->body));
      }
      bar.Update(share);
      std::this_thread::sleep_for(kPause);
    }
  }
  return OkStatus();
}

StatusOr<std::string> AskModelName(const LoadTarget& target) {
  KV_ASSIGN_OR_RETURN(const SortedJson json,
                      Exchange(target, Request(target, "GET", "/v1/models")));
  const SortedJson& models = Member(json, "data");
  std::string name;
  for (size_t i = 0; models.is_array() && i < models.size(); ++i) {
    if (!models[i].contains("task") && AppendText(Member(models[i], "id"), &name)) return name;
  }
  return MakeStatus(StatusCode::kUnavailable,
                    "{} port {}: GET {}/v1/models lists no model; use --model",
                    target.url.server().host, target.url.server().port, target.url.path);
}

std::optional<uint64_t> AskTokenCount(const LoadTarget& target, const std::string& text) {
  HttpClientRequest request = Request(target, "POST", "/tokenize");
  // The forms of llama-server and of vLLM.
  for (const SortedJson& form :
       {SortedJson{{"content", text}}, SortedJson{{"model", target.model}, {"prompt", text}}}) {
    request.body = DumpSortedJson(form);
    const StatusOr<SortedJson> reply = Exchange(target, request);
    if (reply.ok() && Member(*reply, "tokens").is_array()) return Member(*reply, "tokens").size();
  }
  return std::nullopt;
}

std::vector<uint64_t> AskPromptTokens(const LoadTarget& target, const LoadRequest& load) {
  const auto post = [&](const char* path, const Json& body) {
    HttpClientRequest request = Request(target, "POST", path);
    request.body = DumpJson(body);
    return Exchange(target, request).value_or(SortedJson());
  };
  Json chat = BodyOf(load, LoadEndpoint::kChat);
  chat["model"] = target.model;
  // vLLM and Kvasir tokenize a chat. llama-server only applies its template to one.
  SortedJson reply = post("/tokenize", chat);
  if (std::string prompt; Member(reply, "tokens").empty() &&
                          AppendText(Member(post("/apply-template", chat), "prompt"), &prompt)) {
    reply = post("/tokenize", {{"content", prompt}, {"add_special", true}});
  }
  std::vector<uint64_t> tokens;
  for (const SortedJson& token : Member(reply, "tokens")) {
    if (!ReadCount(token, &tokens.emplace_back())) return {};
  }
  return tokens;
}

}  // namespace kvasir
