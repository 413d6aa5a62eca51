#include "api/protocols/responses/reply.h"

#include <nlohmann/json.hpp>

#include "base/json.h"

namespace kvasir {

ResponsesReply::ResponsesReply(const Generation& generation)
    : BlockReply(generation),
      id_(fmt::format("{:016x}", generation.random)),
      model_(generation.model_name),
      created_(generation.created),
      settings_(generation.parameters.repeated_json) {}

std::string ResponsesReply::ItemId(size_t index) const {
  const Kind kind = blocks()[index].kind;
  const char* prefix = kind == Kind::kText ? "msg" : kind == Kind::kReasoning ? "rs" : "fc";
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

std::string ResponsesReply::Item(size_t index, Status status) const {
  constexpr const char* kNames[] = {"in_progress", "completed", "incomplete"};
  const Block& block = blocks()[index];
  Json item;
  item["id"] = ItemId(index);
  if (block.kind == Kind::kCall) {
    item["type"] = "function_call";
    item["call_id"] = block.id;
    item["name"] = block.name;
    item["arguments"] = block.text;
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
    // An item begins empty; its text comes in events of its own.
    if (status != Status::kInProgress) {
      item["content"].push_back(ReadJson(Part(block, block.text)));
    }
  }
  return DumpJson(item);
}

ResponsesReply::Status ResponsesReply::final_status() const {
  return end().finish == FinishReason::kLength ? Status::kIncomplete : Status::kCompleted;
}

std::string ResponsesReply::Response(Status status) const {
  constexpr const char* kNames[] = {"in_progress", "completed", "incomplete"};
  Json json;
  json["id"] = "resp_" + id_;
  json["object"] = "response";
  json["created_at"] = created_;
  json["status"] = kNames[static_cast<int>(status)];
  json["error"] = nullptr;
  json["incomplete_details"] = nullptr;
  if (status == Status::kIncomplete) {
    json["incomplete_details"] = {{"reason", "max_output_tokens"}};
  }
  json["model"] = model_;
  json["previous_response_id"] = nullptr;
  json["store"] = false;
  // The settings are as large as the request makes them, so they are never parsed again.
  std::string text = DumpJson(json);
  text.back() = ',';
  text.append(settings_, 1, settings_.size() - 2);
  text += R"(,"output":[)";
  if (status == Status::kInProgress) return text + R"(],"usage":null})";
  for (size_t i = 0; i < blocks().size(); ++i) {
    if (i > 0) text += ',';
    text += Item(i, i + 1 == blocks().size() ? status : Status::kCompleted);
  }
  const UsageCounts& usage = end().usage;
  const Json counts = {
      {"input_tokens", usage.prompt_tokens},
      {"input_tokens_details", {{"cached_tokens", usage.cached_tokens}, {"cache_write_tokens", 0}}},
      {"output_tokens", usage.completion_tokens},
      {"output_tokens_details", {{"reasoning_tokens", 0}}},
      {"total_tokens", usage.prompt_tokens + usage.completion_tokens}};
  return text + R"(],"usage":)" + DumpJson(counts) + '}';
}

std::string ResponsesReply::Whole() const { return Response(final_status()); }

void ResponsesReply::SendNumbered(std::string_view type, std::string_view members) {
  stream().Send(type, fmt::format(R"({{"type":"{}","sequence_number":{},{})", type, stream().sent(),
                                  members.substr(1)));
}

std::string FormatResponsesErrorEvent(const ApiError& error, uint64_t sent) {
  Json json = {{"type", "error"}, {"sequence_number", sent}};
  json["code"] = error.code.has_value() ? Json(*error.code) : Json();
  json["message"] = error.message;
  json["param"] = error.param.has_value() ? Json(*error.param) : Json();
  return DumpJson(json);
}

void ResponsesReply::OnOpen(uint64_t) {
  const std::string members = "{\"response\":" + Response(Status::kInProgress) + "}";
  SendNumbered("response.created", members);
  SendNumbered("response.in_progress", members);
}

void ResponsesReply::OnBegin(const Block& block) {
  const size_t index = blocks().size() - 1;
  SendNumbered("response.output_item.added", fmt::format("{{\"output_index\":{},\"item\":{}}}",
                                                         index, Item(index, Status::kInProgress)));
  if (block.kind == Kind::kCall) return;
  SendNumbered(
      "response.content_part.added",
      fmt::format("{{\"item_id\":\"{}\",\"output_index\":{},\"content_index\":0,\"part\":{}}}",
                  ItemId(index), index, Part(block, "")));
}

void ResponsesReply::OnText(const Block& block, std::string_view text) {
  const size_t index = blocks().size() - 1;
  Json json = {{"item_id", ItemId(index)}, {"output_index", index}};
  if (block.kind != Kind::kCall) json["content_index"] = 0;
  json["delta"] = text;
  if (block.kind == Kind::kText) json["logprobs"] = Json::array();
  SendNumbered(block.kind == Kind::kText        ? "response.output_text.delta"
               : block.kind == Kind::kReasoning ? "response.reasoning_text.delta"
                                                : "response.function_call_arguments.delta",
               DumpJson(json));
}

void ResponsesReply::OnEnd(const Block& block) {
  const size_t index = blocks().size() - 1;
  Json json = {{"item_id", ItemId(index)}, {"output_index", index}};
  if (block.kind == Kind::kCall) {
    json["name"] = block.name;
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
  const bool complete = final_status() == Status::kCompleted;
  SendNumbered(complete ? "response.completed" : "response.incomplete",
               "{\"response\":" + Whole() + "}");
}

}  // namespace kvasir
