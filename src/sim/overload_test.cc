// New chats arrive at random at a simulated server, with the settings of docs/api/MONITORING.md.
#include <gtest/gtest.h>

#include "sim/chat_load_for_test.h"

namespace kvasir {
namespace {

constexpr uint32_t kTunedBatch = 12;

ChatLoad HandTuned() { return {MachineFor8B(), {.max_batch = kTunedBatch, .max_queue = 0}}; }

TEST(Overload, GoodTurnsStayAndBegunChatsGoOn) {
  const double at_capacity = HandTuned().RunArrivals({}, /*load=*/1, /*hours=*/2).good_turns;
  EXPECT_GT(at_capacity, 2000);
  for (const auto& [load, share] : {std::pair{1.5, 0.9}, {3, 0.75}}) {
    const ChatLoad::Counts counts = HandTuned().RunArrivals({}, load, /*hours=*/2);
    EXPECT_GE(counts.good_turns, share * at_capacity) << load;
    EXPECT_LE(counts.broken_chats, 0.05 * counts.begun_chats) << load;
  }
}

TEST(Overload, AJobAdvancesAtThreeTimesTheCapacity) {
  for (const auto& [key, priority] : {std::pair{0U, 0}, {1, 0}, {1, 1}}) {
    SCOPED_TRACE(testing::Message() << "key " << key << ", priority " << priority);
    ChatLoad overloaded = HandTuned();
    overloaded.server().AddClients(
        kTunedBatch,
        {.new_tokens = 200, .answer_tokens = 50, .key = key, .flex = true, .priority = priority});
    const ChatLoad::Counts counts = overloaded.RunArrivals({}, /*load=*/3, /*hours=*/1);
    EXPECT_GE(overloaded.server().tokens(/*flex=*/true), 100 * 250);
    EXPECT_LE(counts.broken_chats, 0.1 * counts.begun_chats);
    const bool has_half_of_places = key != 0 && priority == 0;
    EXPECT_TRUE(has_half_of_places || counts.good_turns >= 900) << counts.good_turns;
  }
}

TEST(Overload, RowsNewChatsAndNextTurnsEachHaveABound) {
  ChatLoad overloaded = HandTuned();
  const auto accepted = [&](bool flex, bool is_next_turn, uint32_t key, uint64_t client = 0) {
    GenerateRequest request;
    request.flex = flex;
    request.is_next_turn = is_next_turn;
    request.tenant = key;
    request.client = client;
    std::vector<std::shared_ptr<TokenStream>> streams(100);
    for (auto& stream : streams)
      stream = overloaded.Submit(request, {TokenId{1}}, /*answer_tokens=*/200);
    overloaded.server().RunFor(1);
    return std::ranges::count_if(streams,
                                 [](const auto& stream) { return stream->Take().accepted; });
  };
  EXPECT_EQ(accepted(/*flex=*/true, /*is_next_turn=*/false, 0), 12 + 64);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 0), 12);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/true, 0), 12);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 0, /*client=*/1), 6);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 1), 6);
}

}  // namespace
}  // namespace kvasir
