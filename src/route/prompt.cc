#include "route/prompt.h"

#include <fmt/core.h>
#include <xxhash.h>

#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>
#include <vector>

#include "base/json.h"
#include "base/json_shape.h"
#include "base/strings.h"
#include "protocol/steady_prompt.h"

namespace kvasir {
namespace {

// Separates strings, so that "ab" + "c" differs from "a" + "bc". It does not occur in JSON text.
constexpr char kEndOfString = '\x1e';

constexpr size_t kRecognisedBytes = 1024;  // Applies to prompts without messages.

// The position of the quote that ends the string whose first byte is at `begin`.
size_t ClosingQuote(std::string_view json, size_t begin) {
  for (size_t at = begin; (at = json.find('"', at)) != std::string_view::npos; ++at) {
    const size_t backslashes = at - 1 - json.find_last_not_of('\\', at - 1);
    if (backslashes % 2 == 0) return at;
  }
  return json.size();
}

// Whether a string is a data URL of an image, or the base64 of a PNG, JPEG, WebP or GIF file.
bool IsImageText(std::string_view text) {
  constexpr size_t kLeastBytes = 32;
  constexpr std::string_view kBeginnings[] = {"data:image", "iVBORw0KGgo", "/9j/",
                                              "\\/9j\\/",   "UklGR",       "R0lGOD"};
  return text.size() >= kLeastBytes &&
         std::ranges::any_of(kBeginnings, [&](auto start) { return text.starts_with(start); });
}

// An image costs as much as some thousand tokens, however large its file is. So its hash, repeated to
// that size, stands for it. This comes before parsing, which is ten times as slow. Empty: no images.
std::string WithImagesAsHashes(std::string_view body) {
  constexpr int kRepeats = 250;
  constexpr size_t kMaxRepeatingBytes = 8 << 20;  // Tiny images must not make a huge text.
  std::string shorter;
  size_t copied = 0;
  for (size_t quote = 0; (quote = body.find('"', quote)) != std::string_view::npos; ++quote) {
    const size_t begin = quote + 1;
    quote = ClosingQuote(body, begin);
    const std::string_view text = body.substr(begin, quote - begin);
    if (!IsImageText(text)) continue;
    const std::string hash = fmt::format("{:016x}", XXH3_64bits(text.data(), text.size()));
    shorter.append(body.substr(copied, begin - copied)).append(hash);
    for (int i = 1; i < kRepeats && shorter.size() < begin + kMaxRepeatingBytes; ++i)
      shorter += hash;
    copied = quote;
  }
  if (copied > 0) shorter.append(body.substr(copied));
  return shorter;
}

// The strings and numbers in `json`, keys of objects in alphabetical order.
void AppendText(const SortedJson& json, std::string* text) {
  if (json.is_string()) {
    *text += WithoutBillingHeader(json.get_ref<const std::string&>());
  } else if (json.is_structured()) {
    for (const SortedJson& part : json) AppendText(part, text);
    return;
  } else {
    *text += DumpSortedJson(json);
  }
  *text += kEndOfString;
}

// Tools in another order belong to the same conversation, and a server may sort them.
// Deferred tools are not at the beginning of its prompt.
void AppendTools(const SortedJson& tools, std::string* text) {
  std::vector<std::string> texts;
  for (const SortedJson& tool : tools) {
    const auto deferred = tool.find("defer_loading");
    if (deferred == tool.end() || *deferred != true) AppendText(tool, &texts.emplace_back());
  }
  std::ranges::sort(texts);
  for (const std::string& tool : texts) *text += tool;
}

// Appends a prompt, and returns the length of `text` up to where its conversation is recognised.
size_t AppendPrompt(const SortedJson& prompt, std::string* text) {
  const size_t begin = text->size();
  size_t recognised = 0;
  if (!prompt.is_array()) {
    AppendText(prompt, text);
  } else {
    for (const SortedJson& message : prompt) {
      AppendText(message, text);
      const bool of_user = message.is_object() && TextMember(message, "role") == "user";
      if (of_user && recognised == 0) recognised = text->size();
    }
  }
  return recognised != 0 ? recognised : std::min(text->size(), begin + kRecognisedBytes);
}

// How much of a chat's text a group shares: the `head_bytes` of its tools and instructions, and its
// leading system messages. It only guides the choice of a server, which decides for itself.
size_t CountSharedBytes(const SortedJson& body, size_t head_bytes) {
  const auto items = body.find(body.contains("messages") ? "messages" : "input");
  if (items == body.end() || !TextMember(body, "cache_salt").empty()) return 0;
  if (!items->is_array() || body.contains("documents")) return head_bytes;
  std::string leading;
  for (const SortedJson& message : *items) {
    const std::string role = TextMember(message, "role");
    if (role != "system" && role != "developer") break;
    AppendText(message, &leading);
  }
  return head_bytes + leading.size();
}

// `rest` has the model and all else that divides the KV of one owner.
uint64_t SeedOf(std::string_view owner, const std::string& rest) {
  const std::string root = std::string(owner) + rest;
  return XXH3_64bits(root.data(), root.size());
}

// In Chat Completions and Ollama's API, in Messages, or in Responses.
bool CallsTool(const SortedJson& item) {
  const auto calls = item.find("tool_calls");
  if (calls != item.end() && calls->is_array() && !calls->empty()) return true;
  const auto older_call = item.find("function_call");
  if (older_call != item.end() && older_call->is_object()) return true;
  const auto content = item.find("content");
  const auto is_call = [](const SortedJson& part) {
    return TextMember(part, "type") == "tool_use";
  };
  if (content != item.end() && std::any_of(content->begin(), content->end(), is_call)) return true;
  return TextMember(item, "type").ends_with("_call");
}

// As a server decides it (api/generate/chat.cc). The last item may be an assistant prefill.
bool HasEarlierAnswer(const SortedJson& items) {
  bool has_question = false;
  for (size_t i = 0; i + 1 < items.size(); ++i) {
    const std::string role = LowerCase(TextMember(items[i], "role"));
    if (role == "assistant" && has_question) return true;
    if (CallsTool(items[i]) || TextMember(items[i], "type") == "item_reference") return true;
    has_question |= !role.empty() && role != "system" && role != "developer" && role != "assistant";
  }
  return false;
}

bool IsNextTurn(const SortedJson& body) {
  for (const std::string_view key : {"messages", "input", "context"}) {
    const auto items = body.find(key);
    if (items == body.end() || !items->is_array() || items->empty()) continue;
    if (key == "context" || HasEarlierAnswer(*items)) return true;
  }
  return !TextMember(body, "previous_response_id").empty();
}

// The entries of the field "lora" that have an effect.
void AppendChosenAdapter(const SortedJson& lora, std::string* text) {
  for (const SortedJson& entry : lora) {
    if (entry.contains("scale") && entry["scale"] != 0) AppendText(entry, text);
  }
}

// Clients have many spellings for an image's address, so only members that are text are ruled out.
bool HasLink(const SortedJson& json) {
  if (json.is_string()) {
    const std::string_view text = TrimLeft(json.get_ref<const std::string&>());
    return StartsWithIgnoreCase(text, "http://") || StartsWithIgnoreCase(text, "https://");
  }
  if (!json.is_structured()) return false;
  for (const auto& [key, member] : json.items()) {
    const bool is_text =
        member.is_string() && (key == "text" || key == "content" || key == "prompt");
    if (!is_text && key != "tools" && HasLink(member)) return true;
  }
  return false;
}

}  // namespace

bool MayLinkImage(std::string_view body) {
  return !HasSaneShape(body) || HasLink(ReadSortedJson(body));
}

RoutePrompt NameChunks(std::string_view text, uint64_t root, uint32_t chunk_bytes) {
  RoutePrompt prompt;
  prompt.size = text.size();
  prompt.chunk_size = chunk_bytes;
  prompt.chunks.reserve(text.size() / prompt.chunk_size);
  for (size_t at = 0; at + prompt.chunk_size <= text.size(); at += prompt.chunk_size) {
    root = XXH3_64bits_withSeed(text.data() + at, prompt.chunk_size, root);
    prompt.chunks.push_back(root);
  }
  return prompt;
}

RouteRequest ReadRouteRequest(std::string_view body, std::string_view client,
                              bool streams_by_default, const std::string& kv_owner,
                              uint32_t chunk_bytes, std::string_view key_group) {
  RouteRequest request;
  const std::string shorter = WithImagesAsHashes(body);
  if (!shorter.empty()) body = shorter;
  // The router has one thread, so that a body that takes seconds to parse would delay all requests.
  if (!HasSaneShape(body)) return request;
  const SortedJson json = ReadSortedJson(body);
  if (!json.is_object()) return request;
  const auto stream = json.find("stream");
  request.stream =
      stream != json.end() && stream->is_boolean() ? stream->get<bool>() : streams_by_default;
  // The engine refuses other values.
  const auto number = [&json](const char* key, double min, double max) -> std::optional<double> {
    const double value = json.contains(key) && json[key].is_number() ? json[key].get<double>() : -1;
    return value >= min && value <= max ? std::optional(value) : std::nullopt;
  };
  if (const auto s = number("timeout_s", 0.001, 86'400)) request.timeout_us = TimeUs(*s * 1e6);
  for (const char* key :
       {"n_predict", "max_tokens", "max_completion_tokens", "max_output_tokens"}) {
    if (const auto tokens = number(key, 0, UINT32_MAX)) request.max_tokens = uint64_t(*tokens);
  }
  if (json.contains("options") && json["options"].contains("num_predict")) {
    const SortedJson& limit = json["options"]["num_predict"];
    if (limit.is_number_unsigned() && limit > 0) request.max_tokens = limit.get<uint64_t>();
  }
  request.answer_count = static_cast<uint64_t>(number("n", 1, 1024).value_or(1));
  std::string text;
  if (const auto tools = json.find("tools"); tools != json.end()) AppendTools(*tools, &text);
  for (const char* key :
       {"system", "instructions", "context", "input_extra", "input_prefix", "input_suffix"}) {
    const auto found = json.find(key);
    if (found != json.end()) AppendText(*found, &text);
  }
  const size_t shared_bytes = key_group.empty() ? 0 : CountSharedBytes(json, text.size());
  if (json.contains("messages") && json.contains("documents")) AppendText(json["documents"], &text);
  size_t recognised = 0;
  for (const char* key : {"messages", "prompt", "inputs", "input", "query", "state"}) {
    const auto found = json.find(key);
    if (found != json.end()) recognised = AppendPrompt(*found, &text);
  }
  for (const char* key : {"documents", "texts"}) {  // To be ranked, each after the query.
    if (json.contains("query") && json.contains(key)) AppendText(json[key], &text);
  }
  if (json.contains("questions")) AppendText(json["questions"], &text);
  // An editor's requests differ in all that follows the other files.
  if (json.contains("input_prefix")) recognised = std::min(text.size(), kRecognisedBytes);
  std::string root = kEndOfString + (kv_owner.empty() ? TextMember(json, "model") : kv_owner);
  root += kEndOfString + TextMember(json, "cache_salt");
  if (kv_owner.empty() && json.contains("lora")) AppendChosenAdapter(json["lora"], &root);
  const uint64_t seed = SeedOf(client, root);
  request.prompt = NameChunks(text, seed, chunk_bytes);
  // A name covers all earlier text, so the client's own names may follow those of its group. No key has
  // a control character, and so none has the seed of a group.
  const RoutePrompt shared =
      NameChunks(std::string_view(text).substr(0, shared_bytes),
                 SeedOf(kEndOfString + std::string(key_group), root), chunk_bytes);
  std::ranges::copy(shared.chunks, request.prompt.chunks.begin());
  request.prompt.conversation = XXH3_64bits_withSeed(text.data(), recognised, seed);
  request.is_next_turn = IsNextTurn(json);
  request.prompt.is_flex = TextMember(json, "service_tier") == "flex";
  return request;
}

}  // namespace kvasir
