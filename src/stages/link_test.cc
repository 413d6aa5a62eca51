#include "stages/link.h"

#include <gtest/gtest.h>

#include "stages/stages_for_test.h"

namespace kvasir {
namespace {

constexpr std::chrono::milliseconds kShortBeat{1};

TEST(StageLink, NothingOvertakesAMessageThatWaitsForItsPayload) {
  const auto [near, far] = MemoryStream::MakePair();
  StageLink sender(*near), receiver(*far);
  sender.QueueWithoutPayload(stages::Step());
  sender.Send({stages::Write{1, BlockId{2}}, "block"});
  sender.QueueWithoutPayload(stages::Step());
  sender.SupplyPayload("first rows");
  sender.SupplyPayload("second rows");
  for (const char* payload : {"first rows", "block", "second rows"}) {
    EXPECT_EQ(receiver.Receive()->payload, payload);
  }
}

TEST(StageLink, ShowsThatItIsAliveWhileItHasNothingToSend) {
  const auto [near, far] = MemoryStream::MakePair();
  StageLink link(*near, kShortBeat);
  link.QueueWithoutPayload(stages::Step());
  // So many beats would be too long a silence if the link listened.
  for (int beat = 0; beat < 3 * kStageSilence.count(); ++beat) {
    StageFrame frame;
    ASSERT_TRUE(far->Read(&frame));
    EXPECT_EQ(frame.head, stages::Encode(stages::Alive()));
  }
}

TEST(StageLink, EndsIfItsPeerIsSilent) {
  const auto [near, far] = MemoryStream::MakePair();
  StageLink link(*near, kShortBeat);
  EXPECT_EQ(MessageOf(link.Receive().status()), "it was silent for 30 seconds");
}

TEST(StageLink, EndsIfItsQueueStaysFullWhileItsPeerIsSilent) {
  const auto [near, far] = MemoryStream::MakePair();
  StageLink link(*near, kShortBeat);
  // So nothing leaves, as with a peer that does not read.
  link.QueueWithoutPayload(stages::Step());
  link.Send({stages::ReadResult(), std::string(size_t{17} << 20, 'x')});
  link.Send({stages::ReadResult()});
  EXPECT_EQ(MessageOf(link.Receive().status()), "it was silent for 30 seconds");
}

TEST(StageLink, NoticesEveryChangedByte) {
  const auto [near, far] = MemoryStream::MakePair();
  StageLink sender(*near);
  sender.Send({stages::Write{1, BlockId{2}}, "block"});
  StageFrame sent;
  while (sent.payload.empty()) ASSERT_TRUE(far->Read(&sent));
  for (size_t at = 0; at < sent.head.size() + sent.payload.size(); ++at) {
    StageFrame frame = sent;
    (at < sent.head.size() ? frame.head[at] : frame.payload[at - sent.head.size()]) ^= 1;
    const auto [from, to] = MemoryStream::MakePair();
    from->Write(frame);
    EXPECT_EQ(MessageOf(StageLink(*to).Receive().status()), "a message was damaged on its way");
  }
}

}  // namespace
}  // namespace kvasir
