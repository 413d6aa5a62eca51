#include "wire/continuation.h"

#include <gtest/gtest.h>

namespace kvasir {
namespace {

Continuation Framed(const char* content_type) {
  Continuation continuation;
  continuation.OnHead({200, 11, {{"Content-Type", content_type}, {kAnswersField, "a"}}, ""}, 0);
  return continuation;
}

TEST(RouteContinuation, WhereverAReplyBreaksTheClientHasWhatTheBookmarksDescribe) {
  const std::string first = FormatFrame(kMoreFrames, "1\n", "data: one\n\n");
  const std::string second = FormatFrame(kMoreFrames, ":kvasir 200 0 0\n", "data: two\n\n");
  const std::string reply = first + second;
  for (size_t end = 0; end <= reply.size(); ++end) {
    Continuation continuation = Framed("text/event-stream");
    std::string data;
    for (const char& byte : reply.substr(0, end)) data += continuation.Read({&byte, 1});
    const bool has_first = end >= first.size(), has_both = end == reply.size();
    EXPECT_EQ(data, has_both ? "data: one\n\ndata: two\n\n" : has_first ? "data: one\n\n" : "");
    EXPECT_EQ(continuation.bookmarks(), has_both ? "1\n:kvasir 200 0 0\n" : has_first ? "1\n" : "");
    EXPECT_EQ(continuation.possible(), has_first);
  }
}

TEST(RouteContinuation, CommentsPassAndNothingFollowsAHandover) {
  Continuation continuation = Framed("text/event-stream");
  const std::string comment = ": keep-alive\n\n";
  EXPECT_EQ(continuation.Read(comment + FormatFrame(kHandedOver, "1", "") + comment), comment);
  EXPECT_TRUE(continuation.handed_over() && continuation.possible());
}

TEST(RouteContinuation, AWholeReplyHasTheStatusOfItsLastFrameAlsoWithoutMemory) {
  Continuation continuation = Framed(kWholeFramesType);
  const std::string reply = FormatFrame(kMoreFrames, "1", "") + FormatFrame(504, "2", "late");
  EXPECT_EQ(continuation.Read(reply.substr(0, reply.size() - 2)), "");
  continuation.Drop();
  EXPECT_EQ(continuation.Read(""), "la");
  EXPECT_EQ(continuation.head().status, 504);
  EXPECT_EQ(*continuation.head().headers.Find("Content-Type"), "application/json");
  EXPECT_EQ(continuation.bytes(), 0u);
  EXPECT_FALSE(continuation.possible() || continuation.ended());
  EXPECT_EQ(continuation.Read("te"), "te");
  EXPECT_TRUE(continuation.ended());
}

}  // namespace
}  // namespace kvasir
