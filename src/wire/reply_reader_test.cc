#include "wire/reply_reader.h"

#include <gtest/gtest.h>

#include <string>
#include <string_view>

namespace kvasir {
namespace {

TEST(ReplyReader, FindsTheSameWhereverThePiecesEnd) {
  const std::string preamble =
      "event: message_start\r\n"
      R"(data: {"type":"message_start","message":{"usage": {"input_tokens":9}}})"
      "\r\n\r\n: alive\n\n";
  const std::string stream =
      preamble +
      R"(data: {"type":"content_block_delta","delta":{"text":"\"usage\":{\"input_tokens\":1}"}})"
      "\n\n"
      R"(data: {"type":"message_delta","delta":{},"usage":{"output_tokens":3}})"
      "\n\n";
  for (size_t size = 1; size <= stream.size(); ++size) {
    ReplyReader reader(/*has_events=*/true);
    for (size_t at = 0; at < stream.size(); at += size) {
      EXPECT_FALSE(at <= preamble.size() && reader.has_answer()) << size;
      reader.Read(std::string_view(stream).substr(at, size));
    }
    EXPECT_TRUE(reader.has_answer() && reader.is_between_events() && !reader.has_failed()) << size;
    EXPECT_EQ(reader.usage().prompt_tokens, 9U) << size;
    EXPECT_EQ(reader.usage().answer_tokens, 3U) << size;
  }
}

TEST(ReplyReader, TheQuotesOfSourcesAreNoAnswer) {
  ReplyReader reader(/*has_events=*/true);
  reader.Read(R"(data: {"choices":[{"delta":{"content":""}}],"sources":[{"text":"A quote."}]})"
              "\n\n");
  EXPECT_EQ(reader.usage().answer_tokens, 0U);
}

TEST(ReplyReader, AnErrorThatBlamesTheRequestIsNoFailureOfTheEngine) {
  const auto fails = [](const std::string& event) {
    ReplyReader reader(/*has_events=*/true);
    reader.Read("data: " + event + "\n\n");
    return reader.has_failed();
  };
  EXPECT_TRUE(fails(R"({"error": {"message": "dead", "code": 500}})"));
  EXPECT_TRUE(fails(R"({"type":"error","error":{"type":"overloaded_error"}})"));
  EXPECT_FALSE(fails(R"({"type":"error","code":"timeout"})"));
  EXPECT_FALSE(fails(R"({"response":{"metadata":{"type":"error","a":"response.failed"}}})"));
  EXPECT_FALSE(fails(R"({"error": {"message": "too long", "code": 400}})"));
  EXPECT_FALSE(fails(R"({"type":"response.created","response":{"error":null}})"));
}

}  // namespace
}  // namespace kvasir
