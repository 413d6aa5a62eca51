#include "http/turn_queue.h"

#include <gtest/gtest.h>

#include <string>
#include <vector>

namespace kvasir {
namespace {

TEST(TurnQueue, GroupsTakeTurnsAndEachKeepsItsOrder) {
  const std::vector<std::string> members = {"a1", "a2", "a3", "a4", "b1", "b2", "c1", "a5"};
  TurnQueue queue(1);
  std::vector<const std::string*> started;
  for (const std::string& member : members) {
    queue.Join(&member, static_cast<size_t>(member[0]), [&] { started.push_back(&member); });
  }
  std::string order;
  for (size_t i = 0; i < members.size(); ++i) {
    ASSERT_EQ(started.size(), i + 1);
    order += *started[i];
    queue.Leave(started[i]);
  }
  EXPECT_EQ(order, "a1b1c1a2b2a3a4a5");
}

}  // namespace
}  // namespace kvasir
