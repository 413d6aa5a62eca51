#include "protocol/responses/reply.h"

#include <algorithm>
#include <ctime>
#include <nlohmann/json.hpp>
#include <utility>

#include "base/json.h"
#include "protocol/responses/history.h"
#include "protocol/responses/settings.h"
#include "protocol/sse.h"

namespace kvasir {
namespace {

// A response has only a few codes for its error.
Json ErrorOfResponse(const ApiError& error) {
  const char* const code = error.status == 429  ? "rate_limit_exceeded"
                           : error.status < 500 ? "invalid_prompt"
                                                : "server_error";
  return {{"code", code}, {"message", error.message}};
}

}  // namespace

ResponsesReply::ResponsesReply(const Generation& generation)
    : BlockReply(generation),
      id_(fmt::format("{:016x}", generation.random)),
      model_(generation.model_name),
      sources_(generation.sources),
      created_(generation.created),
      settings_(generation.parameters.repeated_json),
      aliases_(generation.aliases),
      stored_(generation.parameters.stored_json) {}

std::string ResponsesReply::Finish(const UsageCounts& usage) {
  completed_ = std::max<int64_t>(created_, std::time(nullptr));
  return BlockReply::Finish(usage);
}

std::optional<StoredReply> ResponsesReply::TakeStored() {
  if (stored_.empty()) return std::nullopt;
  // A record outlives its documents, so it keeps none of their text.
  Sources shown = std::exchange(sources_, WithoutTexts(sources_));
  const std::string record = RecordOfResponse(std::exchange(stored_, {}), Whole());
  sources_ = std::move(shown);
  return StoredReply{"resp_" + id_, record};
}

std::string ResponsesReply::FinishStored(bool stored) {
  // "store" is the last of the settings.
  if (!stored) settings_.replace(settings_.rfind(':'), std::string::npos, ":false}");
  return End();
}

const ToolAlias* ResponsesReply::AliasOf(const Block& block) const {
  const auto found = aliases_.find(block.name);
  return found == aliases_.end() ? nullptr : &found->second;
}

bool ResponsesReply::IsCustomCall(const Block& block) const {
  const ToolAlias* const alias = AliasOf(block);
  return alias != nullptr && alias->custom;
}

std::string ResponsesReply::ItemId(size_t index) const {
  const Kind kind = blocks()[index].kind;
  const char* prefix = kind == Kind::kText ? "msg" : kind == Kind::kReasoning ? "rs" : "fc";
  if (IsCustomCall(blocks()[index])) prefix = "ctc";
  return fmt::format("{}_{}_{}", prefix, id_, index);
}

std::string ResponsesReply::Part(const Block& block, std::string_view text) const {
  if (block.kind == Kind::kReasoning) {
    return DumpJson({{"type", "reasoning_text"}, {"text", text}});
  }
  return DumpJson({{"type", "output_text"},
                   {"text", text},
                   {"annotations", Json::array()},
                   {"logprobs", Json::array()}});
}

std::string ResponsesReply::Item(size_t index, Status status, bool with_text) const {
  constexpr const char* kNames[] = {"in_progress", "completed", "incomplete", "incomplete"};
  const Block& block = blocks()[index];
  if (block.is_partial && status == Status::kCompleted) status = Status::kIncomplete;
  Json item;
  item["id"] = ItemId(index);
  if (block.kind == Kind::kCall) {
    const ToolAlias* const alias = AliasOf(block);
    item["type"] = IsCustomCall(block) ? "custom_tool_call" : "function_call";
    item["call_id"] = block.id;
    item["name"] = alias == nullptr ? block.name : alias->name;
    if (alias != nullptr && !alias->name_space.empty()) item["namespace"] = alias->name_space;
    if (IsCustomCall(block)) {
      item["input"] = CustomInput().Next(block.text, /*ended=*/status != Status::kInProgress);
    } else {
      item["arguments"] = block.text;
    }
  } else if (block.kind == Kind::kReasoning) {
    item["type"] = "reasoning";
    item["summary"] = Json::array();
  } else {
    item["type"] = "message";
    item["role"] = "assistant";
  }
  item["status"] = kNames[static_cast<int>(status)];
  if (block.kind != Kind::kCall) {
    item["content"] = Json::array();
    if (with_text) item["content"].push_back(ReadJson(Part(block, block.text)));
  }
  return DumpJson(item);
}

ResponsesReply::Status ResponsesReply::final_status() const {
  return end().finish == FinishReason::kLength && !only_reads() ? Status::kIncomplete
                                                                : Status::kCompleted;
}

std::string ResponsesReply::Response(Status status, const ApiError* error) const {
  constexpr const char* kNames[] = {"in_progress", "completed", "incomplete", "failed"};
  Json json;
  json["id"] = "resp_" + id_;
  json["object"] = "response";
  json["created_at"] = created_;
  json["completed_at"] = status == Status::kCompleted ? Json(completed_) : Json();
  json["status"] = kNames[static_cast<int>(status)];
  json["error"] = error == nullptr ? Json() : ErrorOfResponse(*error);
  json["incomplete_details"] = nullptr;
  if (status == Status::kIncomplete) {
    json["incomplete_details"] = {{"reason", "max_output_tokens"}};
  }
  json["model"] = model_;
  // The settings are as large as the request makes them, so they are never parsed again.
  std::string text = DumpJson(json);
  text.back() = ',';
  text.append(settings_, 1, settings_.size() - 2);
  text += SourcesMember(sources_) + R"(,"output":[)";
  const bool ended = status == Status::kCompleted || status == Status::kIncomplete;
  for (size_t i = 0; i < blocks().size(); ++i) {
    if (i > 0) text += ',';
    text +=
        Item(i, i + 1 == blocks().size() && (ended || block_open()) ? status : Status::kCompleted);
  }
  if (!ended) return text + R"(],"usage":null})";
  const UsageCounts& usage = end().usage;
  const Json counts = {
      {"input_tokens", usage.prompt_tokens},
      {"input_tokens_details", {{"cached_tokens", usage.cached_tokens}, {"cache_write_tokens", 0}}},
      {"output_tokens", usage.completion_tokens},
      {"output_tokens_details", {{"reasoning_tokens", usage.reasoning_tokens}}},
      {"total_tokens", usage.prompt_tokens + usage.completion_tokens}};
  return text + R"(],"usage":)" + DumpJson(counts) + '}';
}

std::string ResponsesReply::Whole() const { return Response(final_status()); }

void ResponsesReply::SendNumbered(std::string_view type, std::string_view members) {
  stream().Send(type, fmt::format(R"({{"type":"{}","sequence_number":{},{})", type, stream().sent(),
                                  members.substr(1)));
}

std::string FormatResponsesError(const ApiError& error) {
  if (!error.overflow.has_value()) return FormatError(error);
  ApiError worded = error;
  worded.message = "Your input exceeds the context window of this model. " + error.message;
  return FormatError(worded);
}

std::string FormatLostResponse(const ApiError& error, uint64_t sent, std::string_view id) {
  Json response = {{"id", id},
                   {"object", "response"},
                   {"created_at", 0},
                   {"completed_at", nullptr},
                   {"incomplete_details", nullptr},
                   {"status", "failed"},
                   {"error", ErrorOfResponse(error)},
                   {"model", ""},
                   {"output", Json::array()},
                   {"usage", nullptr}};
  response.update(ReadJson(DefaultResponseSettings()));
  return SseEvent(
      "response.failed",
      DumpJson({{"type", "response.failed"}, {"sequence_number", sent}, {"response", response}}));
}

std::string FormatResponsesErrorEvent(const ApiError& error, uint64_t sent) {
  Json json = {{"type", "error"}, {"sequence_number", sent}};
  json["code"] = error.code.has_value() ? Json(*error.code) : Json();
  json["message"] = error.message;
  json["param"] = error.param.has_value() ? Json(*error.param) : Json();
  // OpenAI documents the members above, but its SDK and Open Responses look for this one.
  json["error"] = ReadJson(FormatError(error))["error"];
  return DumpJson(json);
}

void ResponsesReply::OnOpen(uint64_t) {
  const std::string members = "{\"response\":" + Response(Status::kInProgress) + "}";
  SendNumbered("response.created", members);
  SendNumbered("response.in_progress", members);
}

// The protocol has no event for this purpose, but this one may come any number of times.
void ResponsesReply::KeepAlive() {
  SendNumbered("response.in_progress", "{\"response\":" + Response(Status::kInProgress) + "}");
}

void ResponsesReply::ShowProgress(size_t /*prompt*/, const PromptProgress& progress) {
  SendNumbered("response.in_progress",
               "{\"response\":" + Response(Status::kInProgress) + ProgressMember(progress) + "}");
}

void ResponsesReply::Fail(const ApiError& error) {
  SendNumbered("response.failed", "{\"response\":" + Response(Status::kFailed, &error) + "}");
}

void ResponsesReply::OnBegin(const Block& block) {
  const size_t index = blocks().size() - 1;
  custom_input_ = {};
  // An item begins empty; its text comes in events of its own.
  SendNumbered("response.output_item.added",
               fmt::format("{{\"output_index\":{},\"item\":{}}}", index,
                           Item(index, Status::kInProgress, /*with_text=*/false)));
  if (block.kind == Kind::kCall) return;
  SendNumbered(
      "response.content_part.added",
      fmt::format("{{\"item_id\":\"{}\",\"output_index\":{},\"content_index\":0,\"part\":{}}}",
                  ItemId(index), index, Part(block, "")));
}

void ResponsesReply::SendCustomInput(const Block& block, bool ended) {
  const std::string input = custom_input_.Next(block.text, ended);
  if (input.empty()) return;
  const size_t index = blocks().size() - 1;
  SendNumbered("response.custom_tool_call_input.delta",
               DumpJson({{"item_id", ItemId(index)}, {"output_index", index}, {"delta", input}}));
}

void ResponsesReply::OnText(const Block& block, std::string_view text) {
  if (IsCustomCall(block)) return SendCustomInput(block, /*ended=*/false);
  const size_t index = blocks().size() - 1;
  const std::string json =
      fmt::format(R"({{"item_id":{},"output_index":{}{},"delta":{}{}}})", JsonString(ItemId(index)),
                  index, block.kind != Kind::kCall ? R"(,"content_index":0)" : "", JsonString(text),
                  block.kind == Kind::kText ? R"(,"logprobs":[])" : "");
  SendNumbered(block.kind == Kind::kText        ? "response.output_text.delta"
               : block.kind == Kind::kReasoning ? "response.reasoning_text.delta"
                                                : "response.function_call_arguments.delta",
               json);
}

void ResponsesReply::OnEnd(const Block& block) {
  const size_t index = blocks().size() - 1;
  Json json = {{"item_id", ItemId(index)}, {"output_index", index}};
  if (IsCustomCall(block)) {
    SendCustomInput(block, /*ended=*/true);
    // Agents run a call when its item is done, and a part of an input looks like a whole one.
    if (block.is_partial) return;
    json["input"] = CustomInput().Next(block.text, /*ended=*/true);
    SendNumbered("response.custom_tool_call_input.done", DumpJson(json));
  } else if (block.kind == Kind::kCall) {
    json["name"] = AliasOf(block) == nullptr ? block.name : AliasOf(block)->name;
    json["arguments"] = block.text;
    SendNumbered("response.function_call_arguments.done", DumpJson(json));
  } else {
    json["content_index"] = 0;
    Json part = json;
    part["part"] = ReadJson(Part(block, block.text));
    json["text"] = block.text;
    if (block.kind == Kind::kText) json["logprobs"] = Json::array();
    SendNumbered(
        block.kind == Kind::kText ? "response.output_text.done" : "response.reasoning_text.done",
        DumpJson(json));
    SendNumbered("response.content_part.done", DumpJson(part));
  }
  SendNumbered("response.output_item.done", fmt::format("{{\"output_index\":{},\"item\":{}}}",
                                                        index, Item(index, final_status())));
}

void ResponsesReply::OnFinish() {
  if (!stored_.empty()) return;  // Until FinishStored.
  const bool complete = final_status() == Status::kCompleted;
  SendNumbered(complete ? "response.completed" : "response.incomplete",
               "{\"response\":" + Explained(Whole()) + "}");
}

}  // namespace kvasir
