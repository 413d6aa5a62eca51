#include "protocol/openai/reply.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// What OpenAI writes for a probability of zero; JSON has no infinity.
constexpr double kLowestLogProb = -9999.0;
constexpr const char* kChatChunk = "chat.completion.chunk";

double LogProbNumber(float log_prob) {
  return std::isfinite(log_prob) ? std::max<double>(log_prob, kLowestLogProb) : kLowestLogProb;
}

std::string TokenName(const ReplyStyle& style, TokenId id) {
  if (style.tokens_as_ids) return fmt::format("token_id:{}", Index(id));
  return RepairUtf8(style.tokenizer->TokenBytes(id));
}

// Completions have no "bytes" beside a name, so a part of a character is spelled as OpenAI spells it.
std::string CompletionTokenName(const ReplyStyle& style, TokenId id) {
  const std::string_view bytes = style.tokenizer->TokenBytes(id);
  if (style.tokens_as_ids || !FindInvalidUtf8(bytes).has_value()) return TokenName(style, id);
  std::string name = "bytes:";
  for (const char c : bytes) {
    const bool is_plain = c >= ' ' && c <= '~' && c != '\\';
    name += is_plain ? std::string(1, c) : fmt::format("\\x{:02x}", static_cast<uint8_t>(c));
  }
  return name;
}

size_t Characters(std::string_view bytes) {
  // Every byte but those that continue a character.
  return static_cast<size_t>(std::count_if(bytes.begin(), bytes.end(), [](char c) {
    return (static_cast<unsigned char>(c) & 0xC0) != 0x80;
  }));
}

Json ChatToken(const ReplyStyle& style, TokenId id, float log_prob) {
  Json token;
  token["token"] = TokenName(style, id);
  token["logprob"] = LogProbNumber(log_prob);
  Json bytes = Json::array();
  for (const char c : style.tokenizer->TokenBytes(id)) bytes.push_back(static_cast<uint8_t>(c));
  token["bytes"] = std::move(bytes);
  return token;
}

// Appends an array with the JSON that `item` makes of each of `all`. As one tree, log-probabilities
// would take ten times the room of their text.
template <typename Item>
void AppendArray(std::span<const ScoredToken> all, const Item& item, std::string* out) {
  *out += '[';
  for (const ScoredToken& scored : all) {
    if (&scored != all.data()) *out += ',';
    *out += DumpJson(item(scored));
  }
  *out += ']';
}

// REQUIRES: all tokens have their reports, as generated ones do.
void AppendChatLogProbs(const ReplyStyle& style, const ChoicePiece& piece, std::string* out) {
  const auto with_top = [&](const ScoredToken& scored) {
    return ChatTokenWithTop(style, scored.token, *scored.report);
  };
  *out += R"({"content":)";
  AppendArray(piece.tokens, with_top, out);
  *out += R"(,"refusal":null})";
}

Json TopOf(const ReplyStyle& style, const ScoredToken& scored) {
  if (!scored.report.has_value()) return nullptr;
  Json top = Json::object();
  for (const TokenLogProb& other : scored.report->top) {
    // A byte token can have the same text as an ordinary one. The likelier keeps the name.
    std::string name = CompletionTokenName(style, other.token);
    if (top.contains(name)) name = fmt::format("token_id:{}", Index(other.token));
    top[name] = LogProbNumber(other.log_prob);
  }
  top.emplace(CompletionTokenName(style, scored.token), LogProbNumber(scored.report->log_prob));
  return top;
}

void AppendCompletionLogProbs(const ReplyStyle& style, const ChoicePiece& piece, std::string* out) {
  size_t next_offset = piece.first_offset;
  const auto offset = [&](const ScoredToken& scored) {
    const size_t length = scored.silent ? 0 : Characters(style.tokenizer->TokenBytes(scored.token));
    return Json(std::exchange(next_offset, next_offset + length));
  };
  const auto log_prob = [](const ScoredToken& scored) {
    return scored.report.has_value() ? Json(LogProbNumber(scored.report->log_prob)) : Json();
  };
  const auto name = [&](const ScoredToken& scored) {
    return Json(CompletionTokenName(style, scored.token));
  };
  const auto top = [&](const ScoredToken& scored) { return TopOf(style, scored); };
  *out += R"({"text_offset":)";
  AppendArray(piece.tokens, offset, out);
  *out += R"(,"token_logprobs":)";
  AppendArray(piece.tokens, log_prob, out);
  *out += R"(,"tokens":)";
  AppendArray(piece.tokens, name, out);
  *out += R"(,"top_logprobs":)";
  AppendArray(piece.tokens, top, out);
  *out += '}';
}

// The beginning of a reply or chunk, up to its first choice.
std::string Head(const ReplyStyle& style, const char* chat_object) {
  return fmt::format(
      R"({{"id":{},"object":"{}","created":{},"model":{},"system_fingerprint":{}{},"choices":[)",
      JsonString(style.id), style.chat ? chat_object : "text_completion", style.created,
      JsonString(style.model), JsonString(style.fingerprint),
      style.flex ? R"(,"service_tier":"flex")" : "");
}

Json UsageJson(const ReplyStyle& style, const UsageCounts& usage) {
  Json json;
  json["prompt_tokens"] = usage.prompt_tokens;
  json["completion_tokens"] = usage.completion_tokens;
  json["total_tokens"] = usage.prompt_tokens + usage.completion_tokens;
  json["prompt_tokens_details"] = {{"cached_tokens", usage.cached_tokens}};
  if (style.chat)
    json["completion_tokens_details"] = {{"reasoning_tokens", usage.reasoning_tokens}};
  return json;
}

// Ends the choices of a chunk, and adds the usage that every chunk of this stream has.
void EndChoices(const ReplyStyle& style, const UsageCounts* usage, std::string* out) {
  *out += ']';
  if (usage == nullptr) usage = style.usage_so_far;
  if (usage == nullptr && !style.usage_in_stream) return;
  *out +=
      usage == nullptr ? R"(,"usage":null)" : R"(,"usage":)" + DumpJson(UsageJson(style, *usage));
}

// Appends the member `name`, unless there are no ids.
void AppendIds(std::string_view name, std::span<const TokenId> ids, std::string* out) {
  if (ids.empty()) return;
  *out += fmt::format(R"(,"{}":[{})", name, Index(ids.front()));
  for (const TokenId id : ids.subspan(1)) *out += fmt::format(",{}", Index(id));
  *out += ']';
}

// In vLLM's form: an object {"id": {...}} with the token itself and the alternatives.
Json PromptLogProb(const ReplyStyle& style, const ScoredToken& scored) {
  Json tokens;
  if (!scored.report.has_value()) return tokens;
  const auto add = [&](TokenId id, float log_prob, size_t rank) {
    tokens[std::to_string(Index(id))] = {{"logprob", LogProbNumber(log_prob)},
                                         {"rank", rank},
                                         {"decoded_token", TokenName(style, id)}};
  };
  add(scored.token, scored.report->log_prob, scored.report->rank);
  const std::vector<TokenLogProb>& top = scored.report->top;
  for (size_t i = 0; i < top.size(); ++i) {
    if (top[i].token != scored.token) add(top[i].token, top[i].log_prob, i + 1);
  }
  return tokens;
}

void AppendPrompt(const ReplyStyle& style, const ChoicePiece& piece, std::string* out) {
  AppendIds("prompt_token_ids", piece.prompt_token_ids, out);
  if (piece.prompt_logprobs.empty()) return;
  const auto scores = [&](const ScoredToken& scored) { return PromptLogProb(style, scored); };
  *out += R"(,"prompt_logprobs":)";
  AppendArray(piece.prompt_logprobs, scores, out);
}

std::string FinishJson(const ChoicePiece& piece) {
  if (piece.finish == FinishReason::kNone) return "null";
  return JsonString(piece.finish == FinishReason::kStop && piece.calls_tools
                        ? "tool_calls"
                        : NameOf(piece.finish));
}

Json ToolCallsJson(const ChoicePiece& piece, bool with_index) {
  Json calls = Json::array();
  for (const ToolCallPiece& call : piece.calls) {
    Json json;
    if (with_index) json["index"] = call.index;
    if (!call.id.empty()) json["id"] = call.id;
    if (call.custom) {
      // OpenAI's type of a chunk allows no other "type" than "function".
      if (!with_index) json["type"] = "custom";
      if (!call.id.empty()) json["custom"]["name"] = call.name;
      json["custom"]["input"] = call.arguments;
    } else {
      if (!call.id.empty()) {
        json["type"] = "function";
        json["function"]["name"] = call.name;
      }
      json["function"]["arguments"] = call.arguments;
    }
    calls.push_back(std::move(json));
  }
  return calls;
}

Json MessageJson(const ChoicePiece& piece) {
  Json message = {{"role", "assistant"}, {"content", piece.text}, {"refusal", nullptr}};
  if (!piece.reasoning.empty()) message["reasoning_content"] = piece.reasoning;
  if (piece.calls.empty()) return message;
  if (piece.text.empty()) message["content"] = nullptr;
  message["tool_calls"] = ToolCallsJson(piece, /*with_index=*/false);
  return message;
}

// Every token has a chunk, so its text is written without a tree of values.
void AppendDelta(const ChoicePiece& piece, std::string* out) {
  const size_t start = out->append(R"(,"delta":{)").size();
  const auto add = [&](std::string_view name, const std::string& json) {
    out->append(out->size() > start ? ",\"" : "\"").append(name).append("\":").append(json);
  };
  if (!piece.text.empty()) add("content", JsonString(piece.text));
  if (!piece.reasoning.empty()) add("reasoning_content", JsonString(piece.reasoning));
  if (!piece.calls.empty()) add("tool_calls", DumpJson(ToolCallsJson(piece, /*with_index=*/true)));
  *out += '}';
}

// A choice of a whole reply, or of a chunk.
void AppendChoice(const ReplyStyle& style, const ChoicePiece& piece, bool whole, std::string* out) {
  out->append(R"({"index":)").append(fmt::format_int(piece.index).c_str());
  if (!style.chat) {
    out->append(R"(,"text":)").append(JsonString(piece.text));
  } else if (whole) {
    out->append(R"(,"message":)").append(DumpJson(MessageJson(piece)));
  } else {
    AppendDelta(piece, out);
  }
  *out += R"(,"logprobs":)";
  if (!style.logprobs || (!whole && piece.tokens.empty())) {
    *out += "null";
  } else if (style.chat) {
    AppendChatLogProbs(style, piece, out);
  } else {
    AppendCompletionLogProbs(style, piece, out);
  }
  out->append(R"(,"finish_reason":)").append(FinishJson(piece));
  AppendIds("token_ids", piece.token_ids, out);
  if (!style.chat) AppendPrompt(style, piece, out);
  *out += '}';
}

// Ends a reply or chunk.
std::string Closed(std::string text, const std::optional<Explanation>& explanation = {}) {
  if (explanation.has_value()) text += ExplanationMember(*explanation);
  text += '}';
  return text;
}

}  // namespace

Json ChatTokenWithTop(const ReplyStyle& style, TokenId id, const LogProbReport& report) {
  Json token = ChatToken(style, id, report.log_prob);
  Json& top = token["top_logprobs"] = Json::array();
  for (const TokenLogProb& other : report.top) {
    top.push_back(ChatToken(style, other.token, other.log_prob));
  }
  return token;
}

void AddEvent(AnswerEvent event, ChoicePiece* piece) {
  switch (event.kind) {
    case AnswerEvent::Kind::kContent:
      piece->text += event.text;
      break;
    case AnswerEvent::Kind::kReasoning:
      piece->reasoning += event.text;
      break;
    case AnswerEvent::Kind::kCallBegin:
      piece->calls.push_back({event.call, std::move(event.id), std::move(event.text), {}});
      piece->calls_tools = false;
      break;
    case AnswerEvent::Kind::kArguments:
      if (piece->calls.empty()) piece->calls.emplace_back().index = event.call;
      piece->calls.back().arguments += event.text;
      break;
    case AnswerEvent::Kind::kCallEnd:
      piece->calls_tools = true;
      break;
  }
}

std::string FormatReply(const ReplyStyle& style, const std::vector<ChoicePiece>& choices,
                        const UsageCounts& usage, const std::optional<Explanation>& explanation) {
  std::string text = Head(style, "chat.completion");
  for (const ChoicePiece& piece : choices) {
    if (&piece != &choices.front()) text += ',';
    AppendChoice(style, piece, /*whole=*/true, &text);
  }
  text += ']' + style.sources + R"(,"usage":)" + DumpJson(UsageJson(style, usage));
  if (style.chat && !choices.empty()) AppendPrompt(style, choices.front(), &text);
  return Closed(std::move(text), explanation);
}

std::string FormatRoleChunk(const ReplyStyle& style, uint32_t index,
                            std::span<const TokenId> prompt_token_ids) {
  std::string text = Head(style, kChatChunk);
  text += DumpJson({{"index", index},
                    {"delta", {{"role", "assistant"}, {"content", ""}}},
                    {"logprobs", nullptr},
                    {"finish_reason", nullptr}});
  EndChoices(style, nullptr, &text);
  AppendIds("prompt_token_ids", prompt_token_ids, &text);
  text += style.sources;
  return Closed(std::move(text));
}

bool RemoveFirstRole(std::string* chunk) {
  constexpr std::string_view kStart = R"({"index":0,"delta":{"role":"assistant",)";
  const size_t at = chunk->find(kStart);
  if (at != std::string::npos) chunk->replace(at, kStart.size(), R"({"index":0,"delta":{)");
  return at != std::string::npos;
}

std::string FormatChunk(const ReplyStyle& style, const ChoicePiece& piece) {
  constexpr size_t kUsualRestBytes = 128;
  if (style.chunk_head.empty()) style.chunk_head = Head(style, kChatChunk);
  std::string text;
  text.reserve(style.chunk_head.size() + kUsualRestBytes);
  text += style.chunk_head;
  AppendChoice(style, piece, /*whole=*/false, &text);
  EndChoices(style, nullptr, &text);
  return Closed(std::move(text));
}

std::string FormatProgressChunk(const ReplyStyle& style, uint32_t index,
                                const PromptProgress& progress) {
  std::string text = FormatChunk(style, {.index = index});
  return text.insert(text.size() - 1, ProgressMember(progress));
}

std::string FormatClosingChunk(const ReplyStyle& style, const std::optional<UsageCounts>& usage,
                               const std::optional<Explanation>& explanation) {
  std::string text = Head(style, kChatChunk);
  EndChoices(style, usage.has_value() ? &*usage : nullptr, &text);
  return Closed(std::move(text), explanation);
}

size_t CharactersOf(const Tokenizer& tokenizer, const std::vector<ScoredToken>& tokens) {
  size_t characters = 0;
  for (const ScoredToken& scored : tokens) {
    if (!scored.silent) characters += Characters(tokenizer.TokenBytes(scored.token));
  }
  return characters;
}

}  // namespace kvasir
