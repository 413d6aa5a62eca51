// New chats arrive at random at a simulated server, with the settings of docs/guides/CAPACITY.md.
#include <gtest/gtest.h>

#include <cmath>
#include <list>

#include "sim/busy_server_for_test.h"

namespace kvasir {
namespace {

// An 8B model on 16 cores. A chat has six turns, and retries a refusal twice. A turn is good within a
// TTFT of 10 s, and at 5 tokens/s.
class OverloadedServer {
 public:
  static constexpr uint32_t kMaxBatch = 12;
  static constexpr double kChatsAnHour = 260;  // At load 1.
  struct Counts {
    double good_turns = 0, begun_chats = 0, broken_chats = 0;
  };

  OverloadedServer() : server_(Costs(), 1, 1, {.max_batch = kMaxBatch, .max_queue = 0}) {}

  Counts Run(double load, double hours) {
    for (double next_at = 0; server_.now_us() < hours * 3600e6; server_.RunFor(1)) {
      while (next_at <= server_.now_us()) {
        chats_.push_back({std::vector(500, TokenId{1}), next_at, next_at});
        AddQuestion(300, chats_.back());
        next_at += Pause(3600e6 / (load * kChatsAnHour));
      }
      for (auto chat = chats_.begin(); chat != chats_.end();)
        chat = Advance(*chat) ? std::next(chat) : chats_.erase(chat);
    }
    return counts_;
  }

  std::shared_ptr<TokenStream> Submit(GenerateRequest request, const std::vector<TokenId>& tokens) {
    request.prompt.tokens = tokens;
    request.options.max_new_tokens = static_cast<uint32_t>(rng_.Between(100, 300));
    request.options.sampling.temperature = 0;
    return server_.engine().Submit(std::move(request), nullptr).value().stream;
  }
  BusyServer& server() { return server_; }

 private:
  struct Chat {
    std::vector<TokenId> tokens;
    double asked_at = 0, sends_at = 0;
    int turns = 0, refusals = 0;
    std::shared_ptr<TokenStream> stream = nullptr;
  };

  static EngineCosts Costs() {
    EngineCosts costs;
    costs.steps = {{1, 65e3}, {16, 110e3}, {512, 2590e3}};
    costs.us_per_pair = 0.4;
    costs.us_per_read_token = 1;
    return costs;
  }

  double Pause(double mean_us) { return -mean_us * std::log(1 - rng_.Uniform()); }
  void AddQuestion(int64_t mean_tokens, Chat& chat) {
    for (int64_t left = rng_.Between(mean_tokens / 2, mean_tokens * 3 / 2); left > 0; --left)
      chat.tokens.push_back(TokenId{static_cast<int32_t>(rng_.Between(2, SimRunner::kVocab - 1))});
  }

  // Returns whether the chat goes on.
  bool Advance(Chat& chat) {
    const double now = server_.now_us();
    if (chat.stream == nullptr) {
      if (now < chat.sends_at) return true;
      GenerateRequest request;
      request.is_next_turn = chat.turns > 0;
      chat.stream = Submit(request, chat.tokens);
    }
    const TokenStream::Batch batch = chat.stream->Take();
    if (batch.rejected.has_value()) {
      chat.stream = nullptr;
      chat.sends_at = now + 1e6;
      if (++chat.refusals < 3) return true;
      counts_.broken_chats += chat.turns > 0 ? 1 : 0;
      return false;
    }
    if (!batch.end.has_value()) return true;
    const uint32_t tokens = batch.end->generated_tokens;
    const auto decode_us = static_cast<double>(batch.end->decode_us);
    if (now - decode_us - chat.asked_at <= 10e6 && decode_us <= 200e3 * (tokens - 1))
      ++counts_.good_turns;
    if (++chat.turns == 1) ++counts_.begun_chats;
    chat.tokens.insert(chat.tokens.end(), tokens, SimRunner::kAnswerToken);
    AddQuestion(60, chat);
    chat.stream = nullptr;
    chat.refusals = 0;
    chat.asked_at = chat.sends_at = now + Pause(30e6);
    return chat.turns < 6;
  }

  BusyServer server_;
  Rng rng_{7};
  std::list<Chat> chats_;
  Counts counts_;
};

TEST(Overload, GoodTurnsStayAndBegunChatsGoOn) {
  const double at_capacity = OverloadedServer().Run(/*load=*/1, /*hours=*/2).good_turns;
  EXPECT_GT(at_capacity, 2000);
  for (const auto& [load, share] : {std::pair{1.5, 0.9}, {3, 0.75}}) {
    const OverloadedServer::Counts counts = OverloadedServer().Run(load, /*hours=*/2);
    EXPECT_GE(counts.good_turns, share * at_capacity) << load;
    EXPECT_LE(counts.broken_chats, 0.05 * counts.begun_chats) << load;
  }
}

TEST(Overload, AJobAdvancesAtThreeTimesTheCapacity) {
  for (const auto& [key, priority] : {std::pair{0U, 0}, {1, 0}, {1, 1}}) {
    SCOPED_TRACE(testing::Message() << "key " << key << ", priority " << priority);
    OverloadedServer overloaded;
    overloaded.server().AddClients(
        OverloadedServer::kMaxBatch,
        {.new_tokens = 200, .answer_tokens = 50, .key = key, .flex = true, .priority = priority});
    const OverloadedServer::Counts counts = overloaded.Run(/*load=*/3, /*hours=*/1);
    EXPECT_GE(overloaded.server().tokens(/*flex=*/true), 100 * 250);
    EXPECT_LE(counts.broken_chats, 0.1 * counts.begun_chats);
    const bool has_half_of_places = key != 0 && priority == 0;
    EXPECT_TRUE(has_half_of_places || counts.good_turns >= 900) << counts.good_turns;
  }
}

TEST(Overload, RowsNewChatsAndNextTurnsEachHaveABound) {
  OverloadedServer overloaded;
  const auto accepted = [&](bool flex, bool is_next_turn, uint32_t key, uint64_t client = 0) {
    GenerateRequest request;
    request.flex = flex;
    request.is_next_turn = is_next_turn;
    request.tenant = key;
    request.client = client;
    std::vector<std::shared_ptr<TokenStream>> streams(100);
    for (auto& stream : streams) stream = overloaded.Submit(request, {TokenId{1}});
    overloaded.server().RunFor(1);
    return std::ranges::count_if(streams,
                                 [](const auto& stream) { return stream->Take().accepted; });
  };
  EXPECT_EQ(accepted(/*flex=*/true, /*is_next_turn=*/false, 0), 12);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 0), 12);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/true, 0), 12);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 0, /*client=*/1), 6);
  EXPECT_EQ(accepted(/*flex=*/false, /*is_next_turn=*/false, 1), 6);
}

}  // namespace
}  // namespace kvasir
