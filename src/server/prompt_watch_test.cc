#include "server/prompt_watch.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <chrono>
#include <filesystem>
#include <fstream>
#include <functional>
#include <string>
#include <thread>

namespace kvasir {
namespace {

class PromptWatchTest : public testing::Test {
 protected:
  using State = NamedPrompt::State;

  void SetUp() override {
    Save("old");
    ASSERT_TRUE(PollUntil([&] { return prompt()->text == "old"; }));
  }
  void TearDown() override { std::filesystem::remove(path_); }

  void Save(const std::string& text) const { std::ofstream(path_) << text; }
  NamedPrompts::Prompt prompt() const { return prompts_.Find("book"); }

  // The prompts' time stands still meanwhile. The limit only ends a test that would hang.
  [[nodiscard]] bool PollUntil(const std::function<bool()>& condition) {
    for (int turn = 0; turn < 6'000 && !condition(); ++turn) {
      files_.Poll();
      watch_.Poll(/*now=*/0);
      std::this_thread::sleep_for(std::chrono::milliseconds(5));
    }
    return condition();
  }

  const std::string path_ = fmt::format("{}/prompt_{}", testing::TempDir(), ::getpid());
  FileWatch files_{/*patience_us=*/600'000'000};
  NamedPrompts prompts_{{NamedPrompt{.name = "book", .files = {path_}}}};
  PromptWatch watch_{files_, prompts_, [](const NamedPrompt&) { return OkStatus(); }};
};

TEST_F(PromptWatchTest, AFileThatIsGoneOrEmptyKeepsItsTextForFiveSeconds) {
  for (const bool is_deleted : {true, false}) {
    Save("");
    if (is_deleted) std::filesystem::remove(path_);
    ASSERT_TRUE(PollUntil([&] { return files_.failing_count() == 1; }));
    watch_.Poll(4'999'999);
    EXPECT_EQ(prompt()->text, "old");
    watch_.Poll(5'000'000);
    EXPECT_EQ(prompt()->state, State::kFailed);
    EXPECT_EQ(prompt()->text, "");
    Save("old");
    EXPECT_TRUE(PollUntil([&] { return prompt()->state == State::kCurrent; }));
  }
}

TEST_F(PromptWatchTest, AWriterMayPauseInTheMiddleOfACharacterForASecond) {
  Save("5 \xE2\x82");
  ASSERT_TRUE(PollUntil([&] { return files_.failing_count() == 1; }));
  watch_.Poll(999'999);
  EXPECT_EQ(prompt()->text, "old");
  watch_.Poll(1'000'000);
  EXPECT_EQ(prompt()->state, State::kFailed);
}

}  // namespace
}  // namespace kvasir
