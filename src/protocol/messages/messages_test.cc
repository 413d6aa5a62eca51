// Anthropic's API: requests become chat requests, and answers become messages.
#include "protocol/messages/messages.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <nlohmann/json.hpp>
#include <string>

#include "protocol/messages/reply.h"
#include "protocol/protocol_for_test.h"

namespace kvasir {
namespace {

ChatRequest ChatOfMessages(const std::string& text) { return ReadOrFail(kMessagesProtocol, text); }

std::string MessagesParamOf(const std::string& text) {
  return ErrorAbout(kMessagesProtocol, text).param.value_or("(none)");
}

TEST(MessagesSchema, BlocksBecomeMessages) {
  const ChatRequest chat = ChatOfMessages(R"({
      "model": "m", "max_tokens": 5, "stop_sequences": ["x"], "metadata": {"user_id": "u"},
      "system": [{"type": "text", "text": "Be kind", "cache_control": {"type": "ephemeral"}}],
      "messages": [
        {"role": "user", "content": "weather?"}, {"role": "system", "content": "It is noon"},
        {"role": "assistant", "content": [
          {"type": "thinking", "thinking": "hm", "signature": ""}, {"type": "text", "text": "I look"},
          {"type": "tool_use", "id": "t1", "name": "get", "input": {"city": "Oslo"}}]},
        {"role": "user", "content": [{"type": "text", "text": "thanks"},
          {"type": "tool_result", "tool_use_id": "t1", "content": [{"type": "text", "text": "5 C"}]}]}]})");
  EXPECT_EQ(chat.generation.model, "m");
  EXPECT_EQ(chat.generation.max_tokens, 5u);
  EXPECT_THAT(chat.generation.sequence.stops, testing::ElementsAre("x"));
  EXPECT_EQ(chat.generation.user, "u");
  ExpectJson(chat.prompt.chat.messages, R"([
      {"role": "system", "content": "Be kind"},
      {"role": "user", "content": "It is noon\nweather?", "kvasir_instructions": "It is noon"},
      {"role": "assistant", "content": "I look", "reasoning_content": "hm",
       "tool_calls": [{"id": "t1", "type": "function",
                       "function": {"name": "get", "arguments": {"city": "Oslo"}}}]},
      {"role": "tool", "tool_call_id": "t1", "content": "5 C"},
      {"role": "user", "content": "thanks"}])");
}

TEST(MessagesSchema, ASystemMessageIsClearedAtTheNextMessageOfTheUser) {
  const auto shown = [](const std::string& clear_at, const std::string& later) {
    const ChatRequest chat = ChatOfMessages(fmt::format(
        R"({{"messages": [{{"role": "user", "content": "hi"}},
            {{"role": "system", "content": "It is noon", "clear_at": "{}"}}{}]}})",
        clear_at, later));
    return jinja::ToText(chat.prompt.chat.messages).view().find("noon") != std::string::npos;
  };
  const std::string answer = R"(, {"role": "assistant", "content": "Well"})";
  const std::string next_turn = answer + R"(, {"role": "user", "content": "and?"})";
  EXPECT_TRUE(shown("next_user_message", ""));
  EXPECT_TRUE(shown("next_user_message", answer));
  EXPECT_FALSE(shown("next_user_message", next_turn));
  EXPECT_TRUE(shown("never", next_turn));
}

TEST(MessagesSchema, ToolsAndChoices) {
  const auto with = [](const std::string& fields) {
    return ChatOfMessages(R"({"messages": [{"role": "user", "content": "hi"}],
        "tools": [{"name": "f", "input_schema": {"type": "object"}}], )" +
                          fields + "}")
        .prompt;
  };
  const ChatPromptInput any =
      with(R"("tool_choice": {"type": "any", "disable_parallel_tool_use": true})");
  ExpectJson(any.chat.tools, R"([{"type": "function", "function": {
                                  "name": "f", "parameters": {"type": "object"}}}])");
  EXPECT_TRUE(any.tool_choice.required);
  EXPECT_EQ(any.tool_choice.parallel, false);
  EXPECT_EQ(with(R"("tool_choice": {"type": "tool", "name": "f"})").tool_choice.allowed,
            std::vector<std::string>{"f"});
  EXPECT_EQ(with(R"("thinking": {"type": "disabled"})").chat.effort.thinks, false);
}

TEST(MessagesSchema, AnAssistantsMessageAtTheEndIsContinued) {
  const ChatRequest chat = ChatOfMessages(R"({"messages": [{"role": "user", "content": "hi"},
                                              {"role": "assistant", "content": "Well"}]})");
  EXPECT_TRUE(chat.prompt.continue_final_message);
  EXPECT_FALSE(chat.prompt.chat.add_generation_prompt);
}

TEST(MessagesSchema, AnEmptyMessageOfTheAssistantAtTheEndIsLeftOut) {
  const ChatRequest chat = ChatOfMessages(R"({"messages": [{"role": "user", "content": "hi"},
                                              {"role": "assistant", "content": ""}]})");
  ExpectJson(chat.prompt.chat.messages, R"([{"role": "user", "content": "hi"}])");
  EXPECT_FALSE(chat.prompt.continue_final_message);
}

TEST(MessagesSchema, SharedChecksUseTheNamesOfThisProtocol) {
  constexpr ErrorCase kCases[] = {
      {R"("max_tokens": -3)", "max_tokens", "'max_tokens' is -3"},
      {R"("stop_sequences": [5])", "stop_sequences", "'stop_sequences'[0] must be a string"},
      {R"("metadata": {"user_id": 5})", "metadata.user_id", "'metadata.user_id' must be a string"},
      {R"("tools": [{"name": "f", "input_schema": 5}])", "tools[0].input_schema",
       "tools[0].input_schema has the wrong type"},
      {R"("tools": [{"name": "f", "description": 5}])", "tools[0].description",
       "tools[0].description must be"},
      {R"("tool_choice": {"type": "any"})", "tool_choice", "'tool_choice' asks for a call"},
      {R"("output_config": {"format": {"type": "json_schema", "schema": {"not": {}}}})",
       "output_config.format.schema", "'output_config.format.schema': "},
  };
  for (const ErrorCase& wrong : kCases) {
    ExpectError(kMessagesProtocol, R"("messages": [{"role": "user", "content": "x"}])", wrong);
  }
}

TEST(MessagesSchema, ErrorsNameTheFieldsOfTheRequest) {
  const auto message = [](const std::string& text) {
    return MessagesParamOf(R"({"system": "s", "messages": [)" + text + "]}");
  };
  EXPECT_EQ(message(""), "messages");
  EXPECT_EQ(message(R"({"role": "king", "content": "x"})"), "messages[0].role");
  EXPECT_EQ(message(R"({"role": "user"})"), "messages[0].content");
  EXPECT_EQ(message(R"({"role": "user", "content": [{"type": "smell"}]})"),
            "messages[0].content[0].type");
  EXPECT_EQ(MessagesParamOf(R"({"messages": [{"role": "user", "content": "x"}],
                        "tools": [{"type": "web_search_20250305", "name": "web_search"}]})"),
            "tools[0].type");
}

// Both replies of one answer: with text, a thought and a call.
std::string WriteAnswer(MessagesReply* reply) {
  reply->Add({AnswerEvent::Kind::kReasoning, "hm"});
  reply->Add({AnswerEvent::Kind::kContent, "I "});
  reply->Add({AnswerEvent::Kind::kContent, "look"});
  reply->Add({AnswerEvent::Kind::kCallBegin, "get", 0, "t1"});
  reply->Add({AnswerEvent::Kind::kArguments, R"({"city":)"});
  reply->Add({AnswerEvent::Kind::kArguments, R"("Oslo"})"});
  reply->Add({AnswerEvent::Kind::kCallEnd});
  return EndAnswer(*reply, FinishReason::kStop);
}

TEST(MessagesReply, AStreamAndAWholeReplySayTheSame) {
  MessagesReply whole(TenTokens());
  const nlohmann::json message = nlohmann::json::parse(WriteAnswer(&whole));
  EXPECT_EQ(message["stop_reason"], "tool_use");
  EXPECT_EQ(message["content"], nlohmann::json::parse(R"([
      {"type": "thinking", "thinking": "hm", "signature": "a3Zhc2ly"}, {"type": "text", "text": "I look"},
      {"type": "tool_use", "id": "t1", "name": "get", "input": {"city": "Oslo"}}])"));
  EXPECT_EQ(message["usage"]["input_tokens"], 6);
  EXPECT_EQ(message["usage"]["cache_read_input_tokens"], 4);

  EventStream stream(kMessagesProtocol.framing);
  MessagesReply streamed(TenTokens());
  streamed.Open(stream);
  EXPECT_EQ(WriteAnswer(&streamed), "");
  const std::string events = stream.Take();
  std::string names;
  std::string arguments;
  for (size_t at = 0; (at = events.find("event: ", at)) != std::string::npos; ++at) {
    const size_t end = events.find('\n', at);
    names += events.substr(at + 7, end - at - 7) + " ";
    const size_t data = end + 7;  // Behind "data: ".
    const nlohmann::json event =
        nlohmann::json::parse(events.substr(data, events.find('\n', data) - data));
    if (event.contains("delta")) arguments += event["delta"].value("partial_json", "");
  }
  EXPECT_EQ(names,
            "message_start content_block_start content_block_delta content_block_delta "
            "content_block_stop "
            "content_block_start content_block_delta content_block_delta content_block_stop "
            "content_block_start content_block_delta content_block_delta content_block_stop "
            "message_delta message_stop ");
  EXPECT_EQ(arguments, R"({"city":"Oslo"})");
}

TEST(MessagesReply, StopReasons) {
  const auto reason = [](FinishReason finish, std::optional<uint32_t> stop) {
    GenerationParameters parameters;
    parameters.sequence.stops = {"w", "x"};
    MessagesReply reply(TenTokens(parameters));
    const nlohmann::json message = nlohmann::json::parse(EndAnswer(reply, finish, stop));
    EXPECT_EQ(message["content"].size(), 1u);
    return message["stop_reason"].get<std::string>() + "/" + message["stop_sequence"].dump();
  };
  EXPECT_EQ(reason(FinishReason::kStop, std::nullopt), "end_turn/null");
  EXPECT_EQ(reason(FinishReason::kStop, 1), "stop_sequence/\"x\"");
  EXPECT_EQ(reason(FinishReason::kLength, std::nullopt), "max_tokens/null");
}

}  // namespace
}  // namespace kvasir
