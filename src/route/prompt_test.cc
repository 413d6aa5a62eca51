#include "route/prompt.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include "wire/reply_reader.h"

namespace kvasir {
namespace {

std::string Words(const std::string& tag, int count) {
  std::string text;
  for (int i = 0; i < count; ++i) text += tag + std::to_string(i) + " ";
  return text;
}

std::string Chat(const std::string& messages, const std::string& more = "") {
  return R"({"messages": [)" + messages + R"(], "model": "m")" + more + "}";
}

std::string Message(const std::string& role, const std::string& content) {
  return R"({"role": ")" + role + R"(", "content": ")" + content + R"("})";
}

size_t SharedChunks(const RoutePrompt& a, const RoutePrompt& b) {
  size_t shared = 0;
  while (shared < std::min(a.chunks.size(), b.chunks.size()) &&
         a.chunks[shared] == b.chunks[shared]) {
    ++shared;
  }
  return shared;
}

TEST(RoutePrompt, TheNextTurnBeginsWithAllChunksOfTheTurnBefore) {
  const std::string first = Message("system", Words("rule", 200)) + "," + Message("user", "Hello");
  const std::string next =
      first + "," + Message("assistant", "Hi") + "," + Message("user", Words("more", 200));
  const RoutePrompt a = ReadRouteRequest(Chat(first), "").prompt;
  const RoutePrompt b = ReadRouteRequest(Chat(next, R"(, "temperature": 0.5)"), "").prompt;
  ASSERT_GT(a.chunks.size(), 4u);
  EXPECT_GT(b.chunks.size(), a.chunks.size());
  EXPECT_EQ(SharedChunks(a, b), a.chunks.size());
}

TEST(RoutePrompt, MembersOfAGroupShareOnlyTheChunksOfAnUnsaltedSystemPrompt) {
  const auto prompt = [](std::string_view key, std::string_view key_group,
                         const std::string& more) {
    const std::string messages =
        Message("system", Words("rule", 200)) + "," + Message("user", Words("secret", 400));
    return ReadRouteRequest(Chat(messages, more), key, false, "", kRouteChunkBytes, key_group)
        .prompt;
  };
  const RoutePrompt ann = prompt("ann", "team", ""), ben = prompt("ben", "team", "");
  EXPECT_EQ(SharedChunks(ann, ben), Words("rule", 200).size() / kRouteChunkBytes);
  EXPECT_NE(ann.conversation, ben.conversation);
  EXPECT_EQ(SharedChunks(ann, prompt("ben", "other", "")), 0u);
  EXPECT_EQ(SharedChunks(ann, prompt("team", "", "")), 0u);
  const std::string salted = R"(, "cache_salt": "s")";
  EXPECT_EQ(SharedChunks(prompt("ann", "team", salted), prompt("ben", "team", salted)), 0u);
}

TEST(RoutePrompt, AnImageCountsTheSameWhateverItsSizeAndDiffersByAnyByte) {
  const auto prompt = [](const std::string& file) {
    const std::string before = Message("user", Words("say \\\"", 100) + "\\\\");
    return ReadRouteRequest(Chat(before + "," + Message("user", file)), "").prompt;
  };
  const RoutePrompt without = prompt("");
  for (const std::string start : {"data:image/png;base64,", "iVBORw0KGgo", "\\/9j\\/"}) {
    const std::string large = start + std::string(1 << 20, 'A');
    EXPECT_EQ(prompt(large).size, without.size + 4000);
    EXPECT_EQ(prompt(large.substr(0, 100)).size, without.size + 4000);
    EXPECT_EQ(prompt(large).chunks, prompt(large).chunks);
    EXPECT_LE(SharedChunks(prompt(large), prompt(large + "B")), without.chunks.size() + 1);
  }
}

TEST(RoutePrompt, NeitherABillingHeaderNorTheOrderOfToolsMatters) {
  const auto prompt = [](const std::string& nonce, const std::string& tools) {
    const std::string system = R"(, "system": [{"text": "x-anthropic-billing-header: cch=)" +
                               nonce + R"(;"}, {"text": ")" + Words("rule", 200) + R"("}])";
    return ReadRouteRequest(Chat(Message("user", "Hello"), system + R"(, "tools": )" + tools), "")
        .prompt;
  };
  const RoutePrompt a = prompt("1f0aa", R"([{"name": "read"}, {"name": "edit"}])");
  const RoutePrompt b = prompt("c93e7", R"([{"name": "edit"}, {"name": "read"}])");
  ASSERT_GT(a.chunks.size(), 4u);
  EXPECT_EQ(a.chunks, b.chunks);
  EXPECT_EQ(a.conversation, b.conversation);
  EXPECT_NE(a.conversation, prompt("1f0aa", R"([{"name": "read"}])").conversation);
}

TEST(RoutePrompt, RequestsOfAnEditorShareTheChunksOfTheOtherFiles) {
  const auto prompt = [](const std::string& file, const std::string& typed) {
    return ReadRouteRequest(R"({"prompt": "", "input_prefix": ")" + typed +
                                R"(", "input_extra": [{"text": ")" + Words(file, 400) + R"("}]})",
                            "")
        .prompt;
  };
  const RoutePrompt a = prompt("f", "x = ");
  ASSERT_GT(a.chunks.size(), 4u);
  EXPECT_EQ(SharedChunks(a, prompt("f", "y = 1")), a.chunks.size());
  EXPECT_EQ(a.conversation, prompt("f", "y = 1").conversation);
  EXPECT_EQ(SharedChunks(a, prompt("g", "x = ")), 0u);
}

TEST(RoutePrompt, RankingsBelongTogetherByTheirQuery) {
  const auto prompt = [](const std::string& query, const std::string& document) {
    return ReadRouteRequest(R"({"documents": [")" + Words(document, 400) + R"("], "query": ")" +
                                Words(query, 200) + R"("})",
                            "")
        .prompt;
  };
  const RoutePrompt a = prompt("q", "a");
  EXPECT_GT(SharedChunks(a, prompt("q", "b")), 0u);
  EXPECT_LT(SharedChunks(a, prompt("q", "b")), a.chunks.size());
  EXPECT_EQ(a.conversation, prompt("q", "b").conversation);
  EXPECT_EQ(SharedChunks(a, prompt("r", "a")), 0u);
}

TEST(RoutePrompt, PromptsShareTheChunksBeforeTheirFirstDifference) {
  const std::string text = Words("a", 1000);
  std::string other = text;
  other[1000] = '#';
  EXPECT_EQ(SharedChunks(NameChunks(text, 1, 256), NameChunks(other, 1, 256)), 1000u / 256);
  EXPECT_EQ(SharedChunks(NameChunks(text, 1, 256), NameChunks(text, 2, 256)), 0u);
}

TEST(RoutePrompt, ClientsModelsAndSaltsShareNothing) {
  const std::string messages = Message("user", Words("a", 200));
  const RoutePrompt prompt = ReadRouteRequest(Chat(messages), "Bearer a").prompt;
  EXPECT_EQ(SharedChunks(prompt, ReadRouteRequest(Chat(messages), "Bearer a").prompt),
            prompt.chunks.size());
  EXPECT_EQ(SharedChunks(prompt, ReadRouteRequest(Chat(messages), "Bearer b").prompt), 0u);
  const std::string salted = Chat(messages, R"(, "cache_salt": "s")");
  EXPECT_EQ(SharedChunks(prompt, ReadRouteRequest(salted, "Bearer a").prompt), 0u);
}

TEST(RoutePrompt, WhatIsNoJsonHasAnEmptyPrompt) {
  for (const char* body : {"", "{", "[1]", "\"text\"", "{\"model\": 3}", "\xff"}) {
    const RouteRequest request = ReadRouteRequest(body, "");
    EXPECT_TRUE(request.prompt.chunks.empty()) << body;
  }
}

TEST(RoutePrompt, WhatWouldOverflowTheStackOrTakeSecondsIsNotRead) {
  const std::string deep = std::string(5'000'000, '[') + std::string(5'000'000, ']');
  std::string many = "[0";
  for (int i = 0; i < 3'000'000; ++i) many += ",0";
  for (const std::string& prompt : {deep, many + "]"}) {
    const RouteRequest request =
        ReadRouteRequest(R"({"model": "m", "prompt": )" + prompt + "}", "");
    EXPECT_EQ(request.prompt.size, 0u);
  }
}

TEST(RouteUsage, OfWrongRepliesIsUnknown) {
  const RouteUsage usage =
      ReadRouteUsage(R"("usage":{"prompt_tokens":18446744073709551615,"completion_tokens":-3}})");
  EXPECT_EQ(usage.prompt_tokens, 0u);
  EXPECT_EQ(usage.answer_tokens, 0u);
}

TEST(RouteUsage, IsFoundAtTheEndOfAnyReply) {
  const RouteUsage usage = ReadRouteUsage(
      R"(t": "\"cached_tokens\": 7"}}], "usage": {"prompt_tokens": 900, "completion_tokens": 3,)"
      R"("total_tokens": 903, "prompt_tokens_details": {"cached_tokens": 880}}})"
      "\n\ndata: [DONE]\n\n");
  EXPECT_EQ(usage.prompt_tokens, 900u);
  EXPECT_EQ(usage.cached_tokens, 880u);
  const RouteUsage unknown =
      ReadRouteUsage(R"("usage": {"prompt_tokens":12,"prompt_tokens_details":null}})");
  EXPECT_EQ(unknown.prompt_tokens, 12u);
  EXPECT_EQ(unknown.cached_tokens, std::nullopt);
  EXPECT_EQ(ReadRouteUsage("{}").prompt_tokens, 0u);
  // What Kvasir adds on request.
  const RouteUsage explained = ReadRouteUsage(
      R"("usage":{"prompt_tokens":12,"prompt_tokens_details":{"cached_tokens":8}},"kvasir":)"
      R"({"prompt_tokens":12,"cached_tokens":{"memory":8,"host":0,"disk":0,"remote":0}}})");
  EXPECT_EQ(explained.cached_tokens, 8u);
}

TEST(RouteUsage, OfOtherApisIsUnderstood) {
  const RouteUsage responses = ReadRouteUsage(
      R"("usage":{"input_tokens":50,"input_tokens_details":{"cached_tokens":40},"output_tokens":7,)"
      R"("output_tokens_details":{"reasoning_tokens":2},"total_tokens":57}}})");
  EXPECT_EQ(responses.prompt_tokens, 50u);
  EXPECT_EQ(responses.cached_tokens, 40u);
  EXPECT_EQ(responses.answer_tokens, 7u);
  const RouteUsage messages = ReadRouteUsage(
      R"("usage":{"input_tokens":10,"cache_creation_input_tokens":5,"cache_read_input_tokens":40,)"
      R"("output_tokens":7}})"
      "\n\nevent: message_stop\ndata: {\"type\":\"message_stop\"}\n\n");
  EXPECT_EQ(messages.prompt_tokens, 55u);
  EXPECT_EQ(messages.cached_tokens, 40u);
  EXPECT_EQ(messages.answer_tokens, 7u);
}

TEST(RouteRequest, ANextTurnHasAnEarlierAnswerInAnyProtocol) {
  for (const char* body :
       {R"({"messages":[{"role":"user"},{"role":"assistant"},{"role":"user"}]})",
        R"({"messages":[{"role":"assistant","tool_calls":[{}]},{"role":"tool"}]})",
        R"({"messages":[{"role":"assistant","function_call":{}},{"role":"function"}]})",
        R"({"messages":[{"role":"assistant","content":[{"type":"tool_use"}]},{"role":"user"}]})",
        R"({"input":[{"type":"function_call"},{}]})", R"({"previous_response_id":"a"})",
        R"({"context":[1]})",
        R"({"messages":[{"role":"human"},{"role":"Assistant"},{"role":"human"}]})"})
    EXPECT_TRUE(ReadRouteRequest(body, "").is_next_turn) << body;
  for (const char* body : {R"({"messages":[{"role":"user"},{"role":"assistant"}]})",
                           R"({"input":[1,"a",[]]})", R"({"messages":[],"context":[]})"})
    EXPECT_FALSE(ReadRouteRequest(body, "").is_next_turn) << body;
}

TEST(RouteRequest, AnOpeningGreetingIsNoEarlierAnswer) {
  for (
      const char* body :
      {R"({"messages":[{"role":"system"},{"role":"assistant","content":"Hi"},{"role":"user"}]})",
       R"({"messages":[{"role":"assistant","tool_calls":[],"function_call":null},{"role":"user"}]})",
       R"({"messages":[{"role":"assistant","content":[{"type":"text"}]},{"role":"user"}]})",
       R"({"input":[{"type":"message","role":"assistant"},{"role":"user"}]})"})
    EXPECT_FALSE(ReadRouteRequest(body, "").is_next_turn) << body;
}

}  // namespace
}  // namespace kvasir
