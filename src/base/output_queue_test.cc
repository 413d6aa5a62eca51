#include "base/output_queue.h"

#include <fcntl.h>
#include <fmt/core.h>
#include <gtest/gtest.h>
#include <unistd.h>

#include <array>
#include <future>
#include <sstream>
#include <string>

#include "base/check.h"
#include "base/eventually_for_test.h"
#include "base/standard_streams.h"

namespace kvasir {
namespace {

std::string GapForTest(uint64_t count) { return fmt::format("gap {}\n", count); }

class QueuedPipe : public ::testing::TestWithParam<int> {
 protected:
  QueuedPipe() {
    KV_CHECK_EQ(::pipe(ends_.data()), 0);
    ::fcntl(ends_[1], F_SETPIPE_SZ, 4096);
    ::fcntl(ends_[1], F_SETFL, GetParam());
    queue_ = OutputQueue::Start(ends_[1], 8192, GapForTest);
  }

  void AddLines(int first, int end) {
    for (int i = first; i < end; ++i) queue_->Add(fmt::format("line {}\n", i));
  }
  void BeginReading() {
    read_ = std::async(std::launch::async, [this] {
      std::string text;
      std::array<char, 512> piece = {};
      for (ssize_t count = 0; (count = ::read(ends_[0], piece.data(), piece.size())) > 0;)
        text.append(piece.data(), static_cast<size_t>(count));
      ::close(ends_[0]);
      return text;
    });
  }
  std::string EndReading() {
    queue_.reset();
    ::close(ends_[1]);
    return read_.get();
  }

  std::array<int, 2> ends_ = {};
  std::unique_ptr<OutputQueue> queue_;
  std::future<std::string> read_;
};

TEST_P(QueuedPipe, EachLineArrivesInOrderOrIsCountedAndReported) {
  AddLines(0, 20'000);
  EXPECT_GT(queue_->dropped_line_count(), 0U);
  BeginReading();
  AddLines(20'000, 40'000);
  const auto dropped = static_cast<int>(queue_->dropped_line_count());
  std::istringstream text(EndReading());
  int last = -1, arrived = 0, reported = 0, number = 0;
  for (std::string word; text >> word >> number;) {
    if (word == "gap") {
      reported += number;
      continue;
    }
    ASSERT_EQ(word, "line");
    ASSERT_GT(number, last);
    last = number;
    ++arrived;
  }
  EXPECT_EQ(reported, dropped);
  EXPECT_EQ(arrived + dropped, 40'000);
}

TEST_P(QueuedPipe, AnOversizedLineIsReportedWithoutAFurtherOne) {
  BeginReading();
  queue_->Add(std::string(9000, 'a') + "\n");
  EXPECT_EQ(EndReading(), "gap 1\n");
}

TEST_P(QueuedPipe, LastWordsPassAFullQueue) {
  AddLines(0, 20'000);
  BeginReading();
  const std::string message(9000, 'a');
  queue_->Finish({message, "!\n"});
  EXPECT_NE(EndReading().find("\n" + message + "!\n"), std::string::npos);
}

TEST_P(QueuedPipe, AReaderThatHasLeftCostsOnlyTheLines) {
  ::close(ends_[0]);
  AddLines(0, 3);
  EXPECT_TRUE(Eventually([&] { return queue_->dropped_line_count() >= 3; }));
  EXPECT_EQ(queue_->dropped_line_count(), 3U);
  ::close(ends_[1]);
}

INSTANTIATE_TEST_SUITE_P(Flags, QueuedPipe, ::testing::Values(0, O_NONBLOCK));

TEST(StandardStreamsDeathTest, AFailedCheckEndsAProcessWhoseLogIsNotRead) {
  GTEST_FLAG_SET(death_test_style, "threadsafe");
  const auto fail = [] {
    std::array<int, 2> ends = {};
    if (::pipe(ends.data()) != 0) return;
    ::dup2(ends[1], STDERR_FILENO);
    QueueStandardStreams(GapForTest);
    WriteToStream(stderr, std::string(2 << 20, 'a'));
    KV_CHECK(ends[0] < 0);
  };
  EXPECT_EXIT(fail(), ::testing::KilledBySignal(SIGABRT), "");
}

}  // namespace
}  // namespace kvasir
