// OpenAI's Responses API: requests become chat requests, and answers become responses.
#include "protocol/responses/responses.h"

#include <gtest/gtest.h>

#include <nlohmann/json.hpp>
#include <string>

#include "protocol/protocol_for_test.h"
#include "protocol/responses/reply.h"

namespace kvasir {
namespace {

ChatRequest ChatOfResponses(const std::string& text) {
  return ReadOrFail(kResponsesProtocol, text);
}

std::string ResponsesParamOf(const std::string& text) {
  return ErrorAbout(kResponsesProtocol, text).param.value_or("(none)");
}

TEST(ResponsesSchema, ItemsBecomeMessages) {
  const ChatRequest plain =
      ChatOfResponses(R"({"instructions": "Be kind", "input": "hi", "max_output_tokens": 3})");
  EXPECT_EQ(plain.generation.max_tokens, 3u);
  ExpectJson(plain.prompt.chat.messages,
             R"([{"role": "system", "content": "Be kind"}, {"role": "user", "content": "hi"}])");
  const ChatRequest chat = ChatOfResponses(R"({"input": [
      {"role": "user", "content": [{"type": "input_text", "text": "weather?"}]},
      {"type": "reasoning", "summary": [], "content": [{"type": "reasoning_text", "text": "hm"}]},
      {"type": "message", "role": "assistant", "content": [{"type": "output_text", "text": "I look"}]},
      {"type": "function_call", "call_id": "c1", "name": "get", "arguments": "{}"},
      {"type": "function_call", "call_id": "c2", "name": "get", "arguments": "{}"},
      {"type": "function_call_output", "call_id": "c1", "output": "5 C"},
      {"type": "function_call_output", "call_id": "c2", "output": "6 C"},
      {"role": "user", "content": "thanks"}]})");
  ExpectJson(chat.prompt.chat.messages, R"([
      {"role": "user", "content": "weather?"},
      {"role": "assistant", "content": "I look", "reasoning_content": "hm",
       "tool_calls": [
         {"id": "c1", "type": "function", "function": {"name": "get", "arguments": "{}"}},
         {"id": "c2", "type": "function", "function": {"name": "get", "arguments": "{}"}}]},
      {"role": "tool", "tool_call_id": "c1", "content": "5 C"},
      {"role": "tool", "tool_call_id": "c2", "content": "6 C"},
      {"role": "user", "content": "thanks"}])");
}

TEST(ResponsesSchema, WhatAgentsAlwaysSend) {
  const ChatRequest chat = ChatOfResponses(R"({"instructions": "Be kind",
      "tools": [{"type": "web_search"}, {"type": "function", "name": "f"}],
      "input": [{"role": "developer", "content": [{"type": "input_text", "text": "Be brief"}]},
                {"role": "user", "content": "hi"}, {"role": "developer", "content": "Now"}]})");
  ExpectJson(chat.prompt.chat.messages, R"([{"role": "system", "content": "Be kind\nBe brief"},
      {"role": "user", "content": "Now\nhi", "kvasir_instructions": "Now"}])");
  EXPECT_EQ(chat.prompt.chat.tools.items().size(), 1u);
}

TEST(ResponsesSchema, ToolsAndFormat) {
  const ChatRequest chat =
      ChatOfResponses(R"({"input": "hi", "tool_choice": {"type": "function", "name": "f"},
      "tools": [{"type": "function", "name": "f", "parameters": {"type": "object"}, "strict": true}],
      "text": {"format": {"type": "json_schema", "name": "n", "schema": {"type": "null"}}}})");
  ExpectJson(chat.prompt.chat.tools, R"([{"type": "function", "function": {
                "name": "f", "parameters": {"type": "object"}, "strict": true}}])");
  EXPECT_EQ(chat.prompt.tool_choice.allowed, std::vector<std::string>{"f"});
  EXPECT_NE(chat.generation.sequence.grammar, nullptr);
  ExpectJson(chat.generation.answer_schema.value(), R"({"type": "null"})");
}

TEST(ResponsesSchema, SharedChecksUseTheNamesOfThisProtocol) {
  constexpr ErrorCase kCases[] = {
      {R"("max_output_tokens": 0)", "max_output_tokens", "'max_output_tokens' is 0"},
      {R"("max_output_tokens": 2, "min_tokens": 3)", "min_tokens",
       "'min_tokens' is 3, more than the 2 of 'max_output_tokens'"},
      {R"("tools": [{"type": "function", "name": "f", "parameters": 5}])", "tools[0].parameters",
       "tools[0].parameters has the wrong type"},
      {R"("text": {"format": {"type": "json_schema", "schema": {"not": {}}}})",
       "text.format.schema", "'text.format.schema': "},
      {R"("text": {"format": {"type": "xml"}})", "text.format", "'text.format': the format 'xml'"},
      {R"("tools": [{"type": "web_search"}, {"type": "function", "name": "f", "description": 5}])",
       "tools[1].description", "tools[1].description must be a string"},
  };
  for (const ErrorCase& wrong : kCases) ExpectError(kResponsesProtocol, R"("input": "x")", wrong);
}

TEST(ResponsesSchema, WhatIsNotStoredCannotBeContinued) {
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "previous_response_id": "resp_1"})"),
            "previous_response_id");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "background": true})"), "background");
  EXPECT_EQ(ResponsesParamOf(R"({"input": [{"type": "item_reference", "id": "x"}]})"),
            "input[0].id");
  EXPECT_EQ(ResponsesParamOf(R"({"input": [{"type": "item_reference", "id": "rs_x"},
                                           {"role": "user", "content": "hi"}]})"),
            "(ok)");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "store": "false"})"), "store");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "store": 0})"), "store");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "tools": [{"type": "file_search"}]})"),
            "tools[0].type");
  EXPECT_EQ(ResponsesParamOf(R"({"input": [{"type": "item_reference"}]})"), "input[0].id");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "store": true, "background": false})"), "(ok)");
  EXPECT_EQ(ResponsesParamOf(R"({"input": 5})"), "input");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "tools": [{"name": "f"}]})"), "tools[0].type");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "instructions": ["x"]})"), "instructions");
  EXPECT_EQ(ResponsesParamOf(R"({"input": "hi", "text": "json"})"), "text");
}

TEST(ResponsesReply, EventsAreNumberedAndEndWithTheWholeResponse) {
  const Generation generation = TenTokens(ChatOfResponses(R"({"input": "hi"})").generation);
  const auto write_answer = [](ResponsesReply& reply) {
    reply.Add({AnswerEvent::Kind::kContent, "I "});
    reply.Add({AnswerEvent::Kind::kContent, "look"});
    reply.Add({AnswerEvent::Kind::kCallBegin, "get", 0, "c1"});
    reply.Add({AnswerEvent::Kind::kArguments, "{}"});
    return EndAnswer(reply, FinishReason::kLength);
  };
  EventStream stream(kResponsesProtocol.framing);
  ResponsesReply streamed(generation), whole(generation);
  streamed.Open(stream);
  write_answer(streamed);
  const std::string events = stream.Take();
  std::string types;
  int number = 0;
  nlohmann::json last;
  for (size_t at = 0; (at = events.find("data: ", at)) != std::string::npos; ++at) {
    last = nlohmann::json::parse(events.substr(at + 6, events.find('\n', at) - at - 6));
    EXPECT_EQ(last["sequence_number"], number++);
    types += last["type"].get<std::string>().substr(9) + " ";
  }
  EXPECT_EQ(types,
            "created in_progress output_item.added content_part.added output_text.delta "
            "output_text.delta output_text.done content_part.done output_item.done "
            "output_item.added function_call_arguments.delta function_call_arguments.done "
            "output_item.done incomplete ");
  const nlohmann::json response = last["response"];
  EXPECT_EQ(response, nlohmann::json::parse(write_answer(whole)));
  EXPECT_EQ(response["status"], "incomplete");
  EXPECT_EQ(response["output"][0]["content"][0]["text"], "I look");
  EXPECT_EQ(response["output"][1]["call_id"], "c1");
  EXPECT_EQ(response["usage"]["total_tokens"], 17);
}

}  // namespace
}  // namespace kvasir
