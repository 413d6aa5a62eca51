#include "io/file_watch.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <atomic>
#include <chrono>
#include <filesystem>
#include <fstream>
#include <functional>
#include <future>
#include <memory>
#include <string>
#include <thread>

namespace kvasir {
namespace {

class FileWatchTest : public testing::Test {
 protected:
  void SetUp() override { std::filesystem::create_directory(folder_); }
  void TearDown() override { std::filesystem::remove_all(folder_); }

  std::string Append(const std::string& name) const {
    std::ofstream(folder_ + name, std::ios::app) << "more";
    return folder_ + name;
  }

  // The limit only ends a test that would hang.
  [[nodiscard]] bool PollUntil(const std::function<bool()>& condition) {
    for (int turn = 0; turn < 6'000 && !condition(); ++turn) {
      files_.Poll();
      std::this_thread::sleep_for(std::chrono::milliseconds(5));
    }
    return condition();
  }

  const std::string folder_ = fmt::format("{}/watch_{}/", testing::TempDir(), ::getpid());
  FileWatch files_{/*patience_us=*/50'000};
};

TEST_F(FileWatchTest, AFileThatHangsDelaysNoOtherAndIsTakenOnThePollingThread) {
  std::promise<void> answers;
  std::thread::id taker;
  const auto read = [gate = answers.get_future().share(), &taker]() -> StatusOr<FileWatch::Take> {
    gate.wait();
    return FileWatch::Take([&taker] {
      taker = std::this_thread::get_id();
      return OkStatus();
    });
  };
  const FileWatch::Standing& slow = files_.Add({"texts", {Append("a")}, read, /*is_unread=*/true});
  const auto count = std::make_shared<std::atomic<int>>(0);
  files_.Add("others", {Append("b")}, [count] {
    ++*count;
    return OkStatus();
  });
  ASSERT_TRUE(PollUntil([&] { return slow.hangs && files_.failing_count() == 1; }));
  const int before = *count;
  Append("b");
  EXPECT_TRUE(PollUntil([&] { return *count > before; }));
  answers.set_value();
  EXPECT_TRUE(PollUntil([&] { return taker == std::this_thread::get_id(); }));
  EXPECT_TRUE(PollUntil([&] { return files_.failing_count() == 0; }));
}

TEST_F(FileWatchTest, AnUnreadableFileIsTriedAgainWithoutAChange) {
  const auto is_readable = std::make_shared<std::atomic<bool>>(false);
  const auto read = [is_readable]() -> StatusOr<FileWatch::Take> {
    if (!*is_readable) return NotFound("input/output error");
    return FileWatch::Take([] { return OkStatus(); });
  };
  const FileWatch::Standing& file = files_.Add({"texts", {Append("a")}, read, /*is_unread=*/true});
  ASSERT_TRUE(PollUntil([&] { return !file.fault.ok(); }));
  *is_readable = true;
  EXPECT_TRUE(PollUntil([&] { return file.fault.ok(); }));
}

}  // namespace
}  // namespace kvasir
