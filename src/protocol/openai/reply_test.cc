#include "protocol/openai/reply.h"

#include <gtest/gtest.h>

#include <cmath>
#include <limits>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>

#include "protocol/error.h"
#include "protocol/sse.h"
#include "text/testing/small_vocabulary.h"

namespace kvasir {
namespace {

class OpenAiReplyTest : public testing::Test {
 protected:
  OpenAiReplyTest() : tokenizer_(SmallBpeVocabulary().Create()) {
    style_.id = "id-1";
    style_.created = 7;
    style_.model = "m";
    style_.fingerprint = "f";
    style_.tokenizer = tokenizer_.get();
  }

  // The token of one byte.
  TokenId Byte(char c) const { return *tokenizer_->Find(BpeTextOfByte(static_cast<uint8_t>(c))); }

  ScoredToken Scored(char c, float log_prob, std::vector<TokenLogProb> top = {}) const {
    return {Byte(c), LogProbReport{log_prob, std::move(top)}};
  }

  std::unique_ptr<Tokenizer> tokenizer_;
  ReplyStyle style_;
};

TEST_F(OpenAiReplyTest, WholeChat) {
  ChoicePiece piece{0, "Hi \"you\"", {}, 0, FinishReason::kStop};
  EXPECT_EQ(FormatReply(style_, {piece}, {10, 4, 3}, std::nullopt),
            R"({"id":"id-1","object":"chat.completion","created":7,"model":"m",)"
            R"("system_fingerprint":"f","choices":[{"index":0,"message":{"role":"assistant",)"
            R"("content":"Hi \"you\"","refusal":null},"logprobs":null,"finish_reason":"stop"}],)"
            R"("usage":{"prompt_tokens":10,"completion_tokens":3,"total_tokens":13,)"
            R"("prompt_tokens_details":{"cached_tokens":4},)"
            R"("completion_tokens_details":{"reasoning_tokens":0}}})");
}

TEST_F(OpenAiReplyTest, ChatChunks) {
  style_.usage_in_stream = true;
  const std::string head =
      R"({"id":"id-1","object":"chat.completion.chunk","created":7,"model":"m",)"
      R"("system_fingerprint":"f","choices":[)";
  EXPECT_EQ(FormatRoleChunk(style_, 1),
            head + R"({"index":1,"delta":{"role":"assistant","content":""},"logprobs":null,)"
                   R"("finish_reason":null}],"usage":null})");
  EXPECT_EQ(FormatChunk(style_, {1, "a", {}, 0, FinishReason::kNone}),
            head + R"({"index":1,"delta":{"content":"a"},"logprobs":null,"finish_reason":null}],)"
                   R"("usage":null})");
  EXPECT_EQ(FormatChunk(style_, {1, "", {}, 0, FinishReason::kLength}),
            head + R"({"index":1,"delta":{},"logprobs":null,"finish_reason":"length"}],)"
                   R"("usage":null})");
  EXPECT_EQ(FormatClosingChunk(style_, UsageCounts{1, 0, 2}, std::nullopt),
            head + R"(],"usage":{"prompt_tokens":1,"completion_tokens":2,"total_tokens":3,)"
                   R"("prompt_tokens_details":{"cached_tokens":0},)"
                   R"("completion_tokens_details":{"reasoning_tokens":0}}})");
}

TEST_F(OpenAiReplyTest, IdsAndPromptLogProbsInVllmsForm) {
  const TokenId a = Byte('a');
  const TokenId b = Byte('b');
  const std::vector<TokenId> prompt = {a, b};
  std::vector<ScoredToken> scores = {{a, std::nullopt}, Scored('b', -2.0f, {{a, -0.5f}})};
  scores[1].report->rank = 7;
  ChoicePiece piece;
  piece.token_ids = {b};
  piece.prompt_token_ids = prompt;
  piece.prompt_logprobs = scores;
  const nlohmann::json ids = {Index(a), Index(b)};
  const nlohmann::json logprobs = {
      nullptr,
      {{std::to_string(Index(b)), {{"logprob", -2.0}, {"rank", 7}, {"decoded_token", "b"}}},
       {std::to_string(Index(a)), {{"logprob", -0.5}, {"rank", 1}, {"decoded_token", "a"}}}}};
  for (const bool chat : {true, false}) {
    style_.chat = chat;
    const auto reply = nlohmann::json::parse(FormatReply(style_, {piece}, {}, std::nullopt));
    const nlohmann::json& choice = reply["choices"][0];
    EXPECT_EQ(choice["token_ids"], nlohmann::json({Index(b)}));
    const nlohmann::json& holder = chat ? reply : choice;
    EXPECT_EQ(holder.value("prompt_token_ids", nlohmann::json()), ids);
    EXPECT_EQ(holder.value("prompt_logprobs", nlohmann::json()), logprobs);
  }
}

TEST_F(OpenAiReplyTest, EveryEventCanHaveTheUsageSoFar) {
  UsageCounts usage{5, 4, 0};
  style_.usage_so_far = &usage;
  usage.completion_tokens = 3;
  const auto chunk = nlohmann::json::parse(FormatChunk(style_, {0, "a"}));
  EXPECT_EQ(chunk["usage"]["total_tokens"], 8);
}

TEST_F(OpenAiReplyTest, ToolCallsAndThoughts) {
  using Kind = AnswerEvent::Kind;
  const std::vector<AnswerEvent> events = {
      {Kind::kReasoning, "Hm."},        {Kind::kCallBegin, "f", 0, "id0"},
      {Kind::kArguments, "{\"a\":", 0}, {Kind::kArguments, "1}", 0},
      {Kind::kCallEnd, "", 0},          {Kind::kCallBegin, "g", 1, "id1"},
      {Kind::kArguments, "{}", 1},      {Kind::kCallEnd, "", 1}};
  ChoicePiece whole;
  whole.finish = FinishReason::kStop;
  std::string deltas;
  for (const AnswerEvent& event : events) {
    AddEvent(event, &whole);
    ChoicePiece piece;
    AddEvent(event, &piece);
    const std::string chunk = FormatChunk(style_, piece);
    const size_t begin = chunk.find("\"delta\":") + 8;
    deltas += chunk.substr(begin, chunk.find(",\"logprobs\"") - begin) + "\n";
  }
  const std::string reply = FormatReply(style_, {whole}, {}, std::nullopt);
  EXPECT_NE(reply.find(
                R"("message":{"role":"assistant","content":null,"refusal":null,)"
                R"("reasoning_content":"Hm.","tool_calls":[)"
                R"({"id":"id0","type":"function","function":{"name":"f","arguments":"{\"a\":1}"}},)"
                R"({"id":"id1","type":"function","function":{"name":"g","arguments":"{}"}}]},)"
                R"("logprobs":null,"finish_reason":"tool_calls")"),
            std::string::npos)
      << reply;
  EXPECT_EQ(deltas, R"({"reasoning_content":"Hm."}
{"tool_calls":[{"index":0,"id":"id0","type":"function","function":{"name":"f","arguments":""}}]}
{"tool_calls":[{"index":0,"function":{"arguments":"{\"a\":"}}]}
{"tool_calls":[{"index":0,"function":{"arguments":"1}"}}]}
{}
{"tool_calls":[{"index":1,"id":"id1","type":"function","function":{"name":"g","arguments":""}}]}
{"tool_calls":[{"index":1,"function":{"arguments":"{}"}}]}
{}
)");
}

TEST_F(OpenAiReplyTest, ChatLogProbs) {
  style_.logprobs = true;
  const float lowest = -std::numeric_limits<float>::infinity();
  ChoicePiece piece{0,
                    "a",
                    {Scored('a', -0.5f, {{Byte('a'), -0.5f}, {Byte('\xe2'), lowest}})},
                    0,
                    FinishReason::kNone};
  const std::string chunk = FormatChunk(style_, piece);
  // Bytes that are no whole character are named by the replacement character and listed exactly.
  EXPECT_NE(chunk.find(R"("logprobs":{"content":[{"token":"a","logprob":-0.5,"bytes":[97],)"
                       R"("top_logprobs":[{"token":"a","logprob":-0.5,"bytes":[97]},)"
                       "{\"token\":\"\xEF\xBF\xBD\",\"logprob\":-9999.0,\"bytes\":[226]}]}],"
                       R"("refusal":null})"),
            std::string::npos)
      << chunk;
}

TEST_F(OpenAiReplyTest, CompletionLogProbsWithOffsets) {
  style_.chat = false;
  style_.logprobs = true;
  ScoredToken first{Byte('x'), std::nullopt};
  ChoicePiece piece{0,
                    "x\xC3\xA9y",
                    {first, Scored('\xC3', -1.0f), Scored('\xA9', -0.25f),
                     Scored('y', -2.0f, {{Byte('z'), -0.125f}})},
                    5,
                    FinishReason::kLength};
  const std::string reply = FormatReply(style_, {piece}, {1, 0, 3}, std::nullopt);
  EXPECT_NE(reply.find(R"("object":"text_completion")"), std::string::npos);
  // The second byte of a character does not begin another one.
  EXPECT_NE(reply.find(R"("text_offset":[5,6,7,7])"), std::string::npos) << reply;
  EXPECT_NE(reply.find(R"("token_logprobs":[null,-1.0,-0.25,-2.0])"), std::string::npos) << reply;
  EXPECT_NE(reply.find(R"({"z":-0.125,"y":-2.0}])"), std::string::npos) << reply;
  EXPECT_NE(reply.find(R"("top_logprobs":[null,)"), std::string::npos) << reply;
  EXPECT_EQ(CharactersOf(*tokenizer_, piece.tokens), 3u);
  style_.tokens_as_ids = true;
  EXPECT_NE(FormatReply(style_, {piece}, {}, std::nullopt)
                .find(fmt::format("\"token_id:{}\"", Index(Byte('x')))),
            std::string::npos);
}

TEST_F(OpenAiReplyTest, ExplanationSaysWhereThePromptLeftTheCache) {
  Explanation explanation;
  explanation.prompt_tokens = 12;
  explanation.cached_tokens = 9;
  explanation.stored_tokens = {2, 3, 1};
  explanation.draft_tokens = 8;
  explanation.accepted_draft_tokens = 6;
  explanation.queue_ms = 1.23456;
  EXPECT_NE(
      FormatReply(style_, {}, {}, explanation)
          .find(
              R"("kvasir":{"prompt_tokens":12,"cached_tokens":{"memory":3,"host":2,"disk":3,"remote":1},)"
              R"("last_block":null,"diverged_at":null,)"
              R"("draft_tokens":{"proposed":8,"accepted":6},)"
              R"("queue_ms":1.235,"prefill_ms":0.0,"decode_ms":0.0,"saved_ms":0.0})"),
      std::string::npos);
  explanation.cached_tokens = 0;  // A continued answer has that of its first attempt.
  EXPECT_NE(FormatReply(style_, {}, {}, explanation).find(R"("memory":0,)"), std::string::npos);
  explanation.diverged_at = Divergence{1, 9, "10:41:", "53.", true};
  EXPECT_NE(FormatClosingChunk(style_, std::nullopt, explanation)
                .find(R"("diverged_at":{"prompt":1,"token":9,"text_before":"10:41:",)"
                      R"("text_after":"53.","retokenized":true})"),
            std::string::npos);
}

TEST(ApiErrorTest, ShapesAndStatuses) {
  EXPECT_EQ(FormatError(BadField("n", "'n' is {}", 0)),
            R"({"error":{"message":"'n' is 0","type":"invalid_request_error","param":"n",)"
            R"("code":null}})");
  EXPECT_EQ(FormatError(BadField("", "a\xff")),
            "{\"error\":{\"message\":\"a\xEF\xBF\xBD\",\"type\":\"invalid_request_error\","
            "\"param\":null,\"code\":null}}");
  EXPECT_EQ(ModelNotFound("x").status, 404);
  EXPECT_EQ(ModelNotFound("x").code, "model_not_found");
  EXPECT_EQ(InvalidApiKey().status, 401);
  EXPECT_EQ(TimedOut().status, 504);
  EXPECT_EQ(ErrorFromStatus(InvalidArgument("x")).status, 400);
  EXPECT_EQ(ErrorFromStatus(ResourceExhausted("x")).status, 429);
  EXPECT_EQ(ErrorFromStatus(MakeStatus(StatusCode::kUnavailable, "x")).status, 503);
  EXPECT_EQ(ErrorFromStatus(Internal("x")).status, 500);
  const ApiError length = ContextLengthExceeded(100, 90, 20, "messages");
  EXPECT_EQ(length.code, "context_length_exceeded");
  for (const char* count : {"100", "110", "90", "20"}) {
    EXPECT_NE(length.message.find(count), std::string::npos) << count;
  }
}

TEST(Sse, OneEventALine) {
  EXPECT_EQ(SseEvent("{}"), "data: {}\n\n");
  EXPECT_EQ(kSseDone, "data: [DONE]\n\n");
}

}  // namespace
}  // namespace kvasir
