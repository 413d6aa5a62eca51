#include "api/openai_reply.h"

#include <algorithm>
#include <cmath>
#include <nlohmann/json.hpp>

#include "base/check.h"
#include "base/json.h"
#include "text/utf8.h"

namespace kvasir {
namespace {

// What OpenAI writes for a probability of zero; JSON has no infinity.
constexpr double kLowestLogProb = -9999.0;

double LogProbNumber(float log_prob) {
  return std::isfinite(log_prob) ? std::max<double>(log_prob, kLowestLogProb) : kLowestLogProb;
}

std::string TokenName(const ReplyStyle& style, TokenId id) {
  if (style.tokens_as_ids) return fmt::format("token_id:{}", Index(id));
  return RepairUtf8(style.tokenizer->TokenBytes(id));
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

Json ChatLogProbs(const ReplyStyle& style, const ChoicePiece& piece) {
  Json content = Json::array();
  for (const ScoredToken& scored : piece.tokens) {
    if (!scored.report.has_value()) continue;
    Json token = ChatToken(style, scored.token, scored.report->log_prob);
    Json top = Json::array();
    for (const TokenLogProb& other : scored.report->top) {
      top.push_back(ChatToken(style, other.token, other.log_prob));
    }
    token["top_logprobs"] = std::move(top);
    content.push_back(std::move(token));
  }
  Json logprobs;
  logprobs["content"] = std::move(content);
  logprobs["refusal"] = nullptr;
  return logprobs;
}

Json TopOf(const ReplyStyle& style, const ScoredToken& scored) {
  Json top = Json::object();
  // Different tokens may have the same name; the better one counts.
  const auto add = [&](TokenId id, float log_prob) {
    const std::string name = TokenName(style, id);
    if (!top.contains(name)) top[name] = LogProbNumber(log_prob);
  };
  for (const TokenLogProb& other : scored.report->top) add(other.token, other.log_prob);
  add(scored.token, scored.report->log_prob);
  return top;
}

Json CompletionLogProbs(const ReplyStyle& style, const ChoicePiece& piece) {
  Json logprobs;
  logprobs["text_offset"] = Json::array();
  logprobs["token_logprobs"] = Json::array();
  logprobs["tokens"] = Json::array();
  logprobs["top_logprobs"] = Json::array();
  size_t offset = piece.first_offset;
  for (const ScoredToken& scored : piece.tokens) {
    logprobs["text_offset"].push_back(offset);
    logprobs["tokens"].push_back(TokenName(style, scored.token));
    if (scored.report.has_value()) {
      logprobs["token_logprobs"].push_back(LogProbNumber(scored.report->log_prob));
      logprobs["top_logprobs"].push_back(TopOf(style, scored));
    } else {
      logprobs["token_logprobs"].push_back(nullptr);
      logprobs["top_logprobs"].push_back(nullptr);
    }
    if (!scored.silent) offset += Characters(style.tokenizer->TokenBytes(scored.token));
  }
  return logprobs;
}

// With "choices" still to fill.
Json Head(const ReplyStyle& style, const char* object) {
  Json json;
  json["id"] = style.id;
  json["object"] = object;
  json["created"] = style.created;
  json["model"] = style.model;
  json["system_fingerprint"] = style.fingerprint;
  json["choices"] = Json::array();
  return json;
}

Json UsageJson(const UsageCounts& usage) {
  Json json;
  json["prompt_tokens"] = usage.prompt_tokens;
  json["completion_tokens"] = usage.completion_tokens;
  json["total_tokens"] = usage.prompt_tokens + usage.completion_tokens;
  json["prompt_tokens_details"] = {{"cached_tokens", usage.cached_tokens}};
  return json;
}

Json ChunkHead(const ReplyStyle& style) {
  Json json = Head(style, style.chat ? "chat.completion.chunk" : "text_completion");
  if (style.usage_in_stream) json["usage"] = nullptr;
  if (style.usage_so_far != nullptr) json["usage"] = UsageJson(*style.usage_so_far);
  return json;
}

Json IdsJson(std::span<const TokenId> ids) {
  Json json = Json::array();
  for (const TokenId id : ids) json.push_back(Index(id));
  return json;
}

// In vLLM's form: for each token an object {"id": {...}} with itself and the alternatives.
Json PromptLogProbs(const ReplyStyle& style, std::span<const ScoredToken> prompt) {
  Json all = Json::array();
  for (const ScoredToken& scored : prompt) {
    Json& tokens = all.emplace_back();
    if (!scored.report.has_value()) continue;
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
  }
  return all;
}

void AddPrompt(const ReplyStyle& style, const ChoicePiece& piece, Json* json) {
  if (!piece.prompt_token_ids.empty()) {
    (*json)["prompt_token_ids"] = IdsJson(piece.prompt_token_ids);
  }
  if (!piece.prompt_logprobs.empty()) {
    (*json)["prompt_logprobs"] = PromptLogProbs(style, piece.prompt_logprobs);
  }
}

void AddTokenIds(const ReplyStyle& style, const ChoicePiece& piece, Json* choice) {
  if (!piece.token_ids.empty()) (*choice)["token_ids"] = IdsJson(piece.token_ids);
  if (!style.chat) AddPrompt(style, piece, choice);
}

Json FinishJson(const ChoicePiece& piece) {
  if (piece.finish == FinishReason::kNone) return nullptr;
  if (piece.finish == FinishReason::kStop && piece.calls_tools) return "tool_calls";
  return std::string(NameOf(piece.finish));
}

Json ToolCallsJson(const ChoicePiece& piece, bool with_index) {
  Json calls = Json::array();
  for (const ToolCallPiece& call : piece.calls) {
    Json json;
    if (with_index) json["index"] = call.index;
    if (!call.id.empty()) {
      json["id"] = call.id;
      json["type"] = "function";
      json["function"]["name"] = call.name;
    }
    json["function"]["arguments"] = call.arguments;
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

Json DeltaJson(const ChoicePiece& piece) {
  Json delta = Json::object();
  if (!piece.text.empty()) delta["content"] = piece.text;
  if (!piece.reasoning.empty()) delta["reasoning_content"] = piece.reasoning;
  if (!piece.calls.empty()) delta["tool_calls"] = ToolCallsJson(piece, /*with_index=*/true);
  return delta;
}

void SetLogProbsAndFinish(const ReplyStyle& style, const ChoicePiece& piece, Json* choice) {
  Json& logprobs = (*choice)["logprobs"];
  if (style.logprobs) {
    logprobs = style.chat ? ChatLogProbs(style, piece) : CompletionLogProbs(style, piece);
  }
  (*choice)["finish_reason"] = FinishJson(piece);
}

double RoundToMicroseconds(double ms) { return std::round(ms * 1000.0) / 1000.0; }

Json ExplanationJson(const Explanation& explanation) {
  Json json;
  json["prompt_tokens"] = explanation.prompt_tokens;
  json["cached_tokens"] = {{"memory", explanation.cached_tokens - explanation.stored_tokens.all()},
                           {"host", explanation.stored_tokens.host},
                           {"disk", explanation.stored_tokens.disk},
                           {"remote", explanation.stored_tokens.remote}};
  json["last_block"] = nullptr;
  if (!explanation.last_block.empty()) json["last_block"] = explanation.last_block;
  json["diverged_at"] = nullptr;
  if (explanation.diverged_at.has_value()) {
    const Divergence& divergence = *explanation.diverged_at;
    json["diverged_at"] = {{"prompt", divergence.prompt},
                           {"token", divergence.token},
                           {"text_before", divergence.before},
                           {"text_after", divergence.after},
                           {"retokenized", divergence.retokenized}};
  }
  json["draft_tokens"] = {{"proposed", explanation.draft_tokens},
                          {"accepted", explanation.accepted_draft_tokens}};
  json["queue_ms"] = RoundToMicroseconds(explanation.queue_ms);
  json["prefill_ms"] = RoundToMicroseconds(explanation.prefill_ms);
  json["decode_ms"] = RoundToMicroseconds(explanation.decode_ms);
  return json;
}

}  // namespace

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
  // Written choice by choice: as a tree, log-probabilities take ten times the room of their text.
  std::string text = DumpJson(Head(style, style.chat ? "chat.completion" : "text_completion"));
  constexpr std::string_view kNoChoices = "]}";
  KV_CHECK(text.ends_with(kNoChoices));  // "choices" is the last member, and empty.
  text.resize(text.size() - kNoChoices.size());
  for (const ChoicePiece& piece : choices) {
    Json choice;
    choice["index"] = piece.index;
    if (style.chat) {
      choice["message"] = MessageJson(piece);
    } else {
      choice["text"] = piece.text;
    }
    SetLogProbsAndFinish(style, piece, &choice);
    AddTokenIds(style, piece, &choice);
    if (&piece != &choices.front()) text += ',';
    text += DumpJson(choice);
  }
  Json rest = {{"usage", UsageJson(usage)}};
  if (style.chat && !choices.empty()) AddPrompt(style, choices.front(), &rest);
  text += "]," + DumpJson(rest).substr(1);
  text.pop_back();
  if (explanation.has_value()) text += ",\"kvasir\":" + DumpJson(ExplanationJson(*explanation));
  return text + '}';
}

std::string FormatRoleChunk(const ReplyStyle& style, uint32_t index,
                            std::span<const TokenId> prompt_token_ids) {
  Json json = ChunkHead(style);
  if (!prompt_token_ids.empty()) json["prompt_token_ids"] = IdsJson(prompt_token_ids);
  Json choice;
  choice["index"] = index;
  choice["delta"] = {{"role", "assistant"}, {"content", ""}};
  choice["logprobs"] = nullptr;
  choice["finish_reason"] = nullptr;
  json["choices"].push_back(std::move(choice));
  return DumpJson(json);
}

std::string FormatChunk(const ReplyStyle& style, const ChoicePiece& piece) {
  Json json = ChunkHead(style);
  Json choice;
  choice["index"] = piece.index;
  if (style.chat) {
    choice["delta"] = DeltaJson(piece);
  } else {
    choice["text"] = piece.text;
  }
  if (style.logprobs && piece.tokens.empty()) {
    choice["logprobs"] = nullptr;
    choice["finish_reason"] = FinishJson(piece);
  } else {
    SetLogProbsAndFinish(style, piece, &choice);
  }
  AddTokenIds(style, piece, &choice);
  json["choices"].push_back(std::move(choice));
  return DumpJson(json);
}

std::string FormatClosingChunk(const ReplyStyle& style, const std::optional<UsageCounts>& usage,
                               const std::optional<Explanation>& explanation) {
  Json json = ChunkHead(style);
  if (usage.has_value()) json["usage"] = UsageJson(*usage);
  if (explanation.has_value()) json["kvasir"] = ExplanationJson(*explanation);
  return DumpJson(json);
}

size_t CharactersOf(const Tokenizer& tokenizer, const std::vector<ScoredToken>& tokens) {
  size_t characters = 0;
  for (const ScoredToken& scored : tokens) {
    if (!scored.silent) characters += Characters(tokenizer.TokenBytes(scored.token));
  }
  return characters;
}

}  // namespace kvasir
