#include "io/disk_calls.h"

#include <gtest/gtest.h>

#include <future>
#include <memory>
#include <string>
#include <thread>

namespace kvasir {
namespace {

TEST(DiskCalls, CallsRunOnAnotherThreadUnlessThereIsNoPatience) {
  const auto thread_of_call = [] { return std::this_thread::get_id(); };
  EXPECT_NE(DiskCalls(600'000'000).Ask(thread_of_call).value(), std::this_thread::get_id());
  EXPECT_EQ(DiskCalls(0).Ask(thread_of_call).value(), std::this_thread::get_id());
}

TEST(DiskCalls, AStalledDiskGetsPostedCallsLaterAndQuestionsNever) {
  DiskCalls calls(/*patience_us=*/1'000);
  std::promise<void> answers;
  std::string made;
  calls.Post([gate = answers.get_future().share()] { gate.wait(); });
  EXPECT_FALSE(calls.Wait());
  EXPECT_TRUE(calls.is_stalled());
  calls.Post([&made] { made += "first "; });
  EXPECT_FALSE(calls.Ask([&made] { return made += "question "; }).has_value());
  calls.Post([&made] { made += "second"; });
  answers.set_value();
  calls.Finish();
  EXPECT_EQ(made, "first second");
  EXPECT_FALSE(calls.is_stalled());
}

TEST(DiskCalls, ACallThatHangsOutlivesItsOwner) {
  std::promise<void> answers;
  const auto ended = std::make_shared<std::promise<void>>();
  std::future<void> end = ended->get_future();
  DiskCalls(/*patience_us=*/1'000).Post([gate = answers.get_future().share(), ended] {
    gate.wait();
    ended->set_value();
  });
  answers.set_value();
  end.wait();
}

}  // namespace
}  // namespace kvasir
