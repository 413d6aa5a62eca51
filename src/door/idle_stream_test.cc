#include "door/idle_stream.h"

#include <gtest/gtest.h>

#include <string>

#include "door/routes.h"
#include "protocol/protocol_for_test.h"
#include "protocol/responses/settings.h"

namespace kvasir {
namespace {

// The judge is a server that has waited itself. It sends `empty_events` behind its opening.
std::string StreamOfServer(const char* path, int empty_events) {
  Generation generation = TenTokens();
  generation.prompts.front().tokens.clear();
  generation.parameters.repeated_json = DefaultResponseSettings();
  generation.random = 7;
  EventStream stream(ProtocolOf(path).framing);
  const auto writer = ProtocolOf(path).make_writer(generation);
  writer->Open(stream);
  for (int i = 0; i < empty_events; ++i) writer->SendEmptyEvent();
  if (path == std::string_view("/v1/chat/completions")) {
    writer->AddToken(0, {});
  } else {
    EndAnswer(*writer, FinishReason::kLength);
  }
  return stream.Take();
}

TEST(IdleStream, TheClientSeesTheStreamOfOneServer) {
  for (const char* path : {"/v1/chat/completions", "/v1/messages", "/v1/responses"}) {
    IdleStream idle(path, "", {.random = 7}, 0);
    std::string got = idle.NextEvents();
    got += idle.NextEvents();
    for (const char byte : StreamOfServer(path, 0)) got += idle.Splice({&byte, 1});
    // The opening of a response ends with an empty event.
    EXPECT_EQ(got, StreamOfServer(path, path == std::string_view("/v1/responses") ? 3 : 2));
  }
}

TEST(IdleStream, TheSourcesOfADroppedOpeningComeInAPing) {
  IdleStream idle("/v1/messages", "", {.random = 7}, 0);
  idle.NextEvents();
  const std::string sources = R"("sources":[{"document":"a.txt","text":"[1]"}])";
  EXPECT_EQ(
      idle.Splice("event: message_start\ndata: {\"message\":{\"content\":[]," + sources + "}}\n\n"),
      "event: ping\ndata: {\"type\":\"ping\"," + sources + "}\n\n");
}

TEST(IdleStream, AStreamThatHasBegunIsNotOpenedAgain) {
  const std::string all = StreamOfServer("/v1/responses", 0);
  const size_t opening = all.find("event: response.output_item.added");
  IdleStream idle("/v1/responses", "", {.random = 7}, 2);
  const std::string got = all.substr(0, opening) + idle.NextEvents();
  EXPECT_EQ(got + idle.Splice(all.substr(opening)), StreamOfServer("/v1/responses", 1));
}

TEST(IdleStream, LoadToolsGetNoChunkBeforeTheFirstToken) {
  const auto takes = [](const char* path, const char* agent) {
    HttpRequest request;
    request.path = path;
    request.headers.Add("User-Agent", agent);
    return TakesEmptyEvents(request);
  };
  for (const char* path : {"/v1/chat/completions", "/chat/completions", "/v1/completions"}) {
    EXPECT_FALSE(takes(path, "Python/3.11 aiohttp/3.14.5"));
    EXPECT_TRUE(takes(path, "AsyncOpenAI/Python 3.77.0"));
  }
  EXPECT_TRUE(takes("/v1/responses", "Python/3.11 aiohttp/3.14.5"));
}

TEST(IdleStream, LiteLlmGetsNoEarlyMessageDelta) {
  HttpRequest request;
  request.path = "/v1/messages";
  EXPECT_TRUE(TakesEmptyEvents(request));
  request.headers.Add("User-Agent", "litellm/1.81.10");
  EXPECT_FALSE(TakesEmptyEvents(request));
}

}  // namespace
}  // namespace kvasir
