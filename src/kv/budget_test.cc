// A shared budget beside fixed divisions of the same bytes.
#include "kv/budget.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <memory>
#include <vector>

#include "kv/cache_for_test.h"

namespace kvasir {
namespace {

// A block of full attention has 1 KiB. As in Gemma 3, five times as many layers have a window.
KvLayout BudgetLayout(bool windows, bool states) {
  KvLayout layout;
  layout.groups = {{{0}, 1, 16, 0}};
  if (windows) layout.groups.push_back({{1, 2, 3, 4, 5}, 1, 16, 128});
  if (states) layout.state = {.bytes = 32 << 10, .inputs_bytes = 8 << 10};
  return layout;
}

KvCache::Options SharedOptions(const KvLayout& layout, uint64_t bytes) {
  const SharedCounts counts = SharedCountsIn(layout, bytes, 4);
  return {.layout = layout,
          .block_counts = counts.blocks,
          .max_sequences = 4,
          .max_sequence_tokens = 8192,
          .states = counts.states,
          .shared_bytes = bytes};
}

// The one group after full attention gets `share` of the bytes.
KvCache::Options DividedOptions(const KvLayout& layout, uint64_t bytes, double share) {
  KvCache::Options options = SharedOptions(layout, bytes - layout.state.inputs_bytes);
  options.shared_bytes = 0;
  options.block_counts[0] = static_cast<uint32_t>(options.block_counts[0] * (1 - share));
  uint32_t& other = layout.has_states() ? options.states.slots : options.block_counts[1];
  other = std::max(1u, static_cast<uint32_t>(other * share));
  return options;
}

// Chats that take turns. Each turn adds 32 tokens.
class TurnLoad {
 public:
  TurnLoad(int first_name, int chats, uint32_t tokens) : tokens_(tokens) {
    for (int chat = 0; chat < chats; ++chat) {
      texts_.push_back(Prompt(first_name + chat, tokens + kTurns * kTurnTokens));
      names_.push_back(HashBlocks(kRoot, texts_.back(), 16));
    }
  }

  // Returns the reused tokens; 0 if a chat does not fit.
  double Play(KvCache& cache) const {
    if (texts_[0].size() > cache.max_tokens_alone()) return 0;
    const uint64_t before = cache.counters().hit_tokens;
    for (uint32_t turn = 0; turn < kTurns; ++turn) {
      const uint32_t count = tokens_ + turn * kTurnTokens;
      for (size_t i = 0; i < texts_.size(); ++i) {
        Serve(cache,
              {kRoot, std::span(texts_[i]).first(count), std::span(names_[i]).first(count / 16)});
      }
    }
    cache.CheckInvariants();
    return static_cast<double>(cache.counters().hit_tokens - before);
  }

 private:
  static constexpr uint32_t kTurns = 5, kTurnTokens = 32;

  static void Serve(KvCache& cache, const KvPrompt& prompt) {
    const SequenceId id = cache.Open(prompt).value_or(SequenceId{});
    std::vector<KvCopy> copies;
    while (cache.computed(id) < prompt.tokens.size()) {
      const std::span<const TokenId> rest = prompt.tokens.subspan(cache.computed(id));
      auto rows = static_cast<uint32_t>(std::min<size_t>(rest.size(), 256));
      while (!cache.Reserve(id, rows, &copies)) rows /= 2;
      while (cache.Shrink().has_value()) {
      }
      KV_CHECK_LE(cache.budget().resident_bytes(), cache.budget().total_bytes());
      cache.Commit(id, rest.first(rows));
    }
    cache.Close(id);
  }

  const uint32_t tokens_;
  std::vector<std::vector<TokenId>> texts_;
  std::vector<std::vector<BlockHash>> names_;
};

// Each load is judged by the division that is best for it alone, in an empty cache.
TEST(KvBudget, LongAndShortChatsInTurnReuseAsMuchAsWithTheBestDivisionForEach) {
  const TurnLoad loads[] = {{0, 8, 2050}, {100, 24, 165}, {200, 8, 2050}};
  for (const bool states : {false, true}) {
    const KvLayout layout = BudgetLayout(!states, states);
    for (const uint64_t kib : {1800, 3000}) {
      const std::unique_ptr<KvCache> shared = *KvCache::Create(SharedOptions(layout, kib << 10));
      for (const TurnLoad& load : loads) {
        double best = 0;
        for (int share = 1; share < 16; ++share) {
          const KvCache::Options options = DividedOptions(layout, kib << 10, share / 16.0);
          best = std::max(best, load.Play(**KvCache::Create(options)));
        }
        EXPECT_GT(best, 17'000);
        EXPECT_GE(load.Play(*shared), 0.99 * best) << "states " << states << ", KiB " << kib;
      }
    }
  }
}

TEST(KvBudget, OneLongPromptLeavesOtherChatsTheirLastWindowsAndStates) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/true, /*states=*/true), 1500 << 10));
  for (int chat = 0; chat < 4; ++chat) cache.Serve(Prompt(chat, 500));
  cache.Serve(Prompt(9, 8000), kRoot, /*chunk=*/128);
  for (int chat = 0; chat < 4; ++chat) EXPECT_GE(cache.Match(Prompt(chat, 600)), 480u);
  EXPECT_EQ(cache->counters().evictions[0], 0u);
}

TEST(KvBudget, APrefixOfManyRequestsOutlivesAScan) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/true, /*states=*/false), 1 << 20));
  const auto asked = [](int question) { return Join(Prompt(0, 640), Prompt(question, 300)); };
  for (int question = 1; question < 9; ++question) cache.Serve(asked(question));
  for (int text = 100; text < 125; ++text) cache.Serve(Prompt(text, 640));
  EXPECT_EQ(cache.Match(Prompt(100, 700)), 0u);
  EXPECT_EQ(cache.Match(asked(9)), 640u);
}

TEST(KvBudget, AnAgentOutlivesACacheFullOfSingleRequests) {
  for (const bool states : {false, true}) {
    CheckedCache cache(SharedOptions(BudgetLayout(!states, states), 2 << 20));
    for (uint32_t turn = 0; turn < 5; ++turn) cache.Serve(Prompt(0, 3000 + 40 * turn));
    for (int text = 1; text < 160; ++text) {
      cache.Serve(text == 80 ? Prompt(0, 3200) : Prompt(text, 120));
    }
    EXPECT_EQ(cache.Match(Prompt(1, 200)), 0u);
    EXPECT_GE(cache.Match(Prompt(0, 4000)), 3136u);
  }
}

TEST(KvBudget, ACacheFullOfSingleRequestsStillServesSecondQuestions) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/true, /*states=*/false), 2 << 20));
  for (int text = 100; text < 165; ++text) cache.Serve(Prompt(text, 100));
  for (int text = 0; text < 4; ++text)
    cache.Serve(Join(Prompt(text, 500), Prompt(50, 70)), kRoot, /*chunk=*/256);
  for (int text = 0; text < 4; ++text)
    EXPECT_EQ(cache.Serve(Join(Prompt(text, 500), Prompt(51, 70))), 500u);
}

TEST(KvBudget, ShortChatsThatOutgrowTheCacheKeepMostOfTheirPrefixes) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/true, /*states=*/false), 600 << 10));
  uint32_t reused = 0;
  for (uint32_t tokens = 64; tokens <= 128; tokens += 16) {
    reused = 0;
    for (int chat = 0; chat < 20; ++chat) reused += cache.Serve(Prompt(chat, tokens));
  }
  EXPECT_GT(reused, 1400u) << "the cache holds 1,600 tokens";
}

TEST(KvBudget, PinsHoldAtMostHalfOfTheBytes) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/true, /*states=*/false), 400 << 10));
  // Each holds 40 KiB in either group.
  for (int chat = 0; chat < 3; ++chat) {
    cache.Serve(Prompt(chat, 640), kRoot, /*chunk=*/64);
    EXPECT_EQ(cache.Pin(Prompt(chat, 640), {kNever}).outcome,
              chat < 2 ? KvPinOutcome::kPinned : KvPinOutcome::kOverLimit);
  }
  cache->SetLimit(0);
  EXPECT_EQ(cache->usage().reserved, 160u << 10);
}

TEST(KvBudget, AKeyAmongThousandsCanPinAPromptAndTheOthersKeepTheirSmallShares) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/false, /*states=*/false), 2 << 20));
  const auto pins = [&](uint32_t owner, uint32_t tokens) {
    const std::vector<TokenId> prompt = Prompt(static_cast<int>(owner), tokens);
    const BlockHash root = DigestOfText(std::to_string(owner));
    cache.Serve(prompt, root);
    return cache.Pin(prompt, {kNever, owner, /*owner_count=*/1000}, root).outcome ==
           KvPinOutcome::kPinned;
  };
  for (uint32_t owner = 0; owner < 9; ++owner) EXPECT_TRUE(pins(owner, 1024));
  EXPECT_FALSE(pins(9, 1024));
  EXPECT_TRUE(pins(10, 16));
  EXPECT_TRUE(pins(0, 1024)) << "a pin can always be renewed";
}

TEST(KvBudget, AGroupPinsWithTheSharesOfItsMembersAndLeavesThoseOfOthers) {
  CheckedCache cache(SharedOptions(BudgetLayout(/*windows=*/false, /*states=*/false), 2 << 20));
  const auto pins = [&](int seed, uint32_t share_count) {
    cache.Serve(Prompt(seed, 1024));
    return cache.Pin(Prompt(seed, 1024), {kNever, 0, /*owner_count=*/32, share_count}).outcome ==
           KvPinOutcome::kPinned;
  };
  int count = 0;
  while (pins(count, /*share_count=*/1)) ++count;
  EXPECT_EQ(count, 1);
  while (pins(count, /*share_count=*/16)) ++count;
  EXPECT_EQ(count, 8) << "half of the room, which is 16 of these prompts";
}

TEST(SharedBudget, DocumentsEvictOnlyEachOther) {
  for (const KvEvict evict : kAllKvEvicts) {
    for (const int kind : {0, 1, 2, 3}) {
      KvCache::Options options = SharedOptions(BudgetLayout(kind & 1, kind & 2), 2 << 20);
      options.evict = evict;
      if (kind == 0) options.shared_bytes = 0;
      CheckedCache cache(options);
      const auto embed = [&](int name) {
        KvPrompt prompt = cache.Named(Prompt(name, 500));
        prompt.places = {.continued = false, .transient = true};
        const SequenceId id = cache->Open(prompt).value_or(SequenceId{});
        ASSERT_TRUE(cache.Compute(id, Prompt(name, 500), 256));
        cache->Close(id);
      };
      // A text is a chat's whether it was embedded before or after.
      embed(1);
      for (const int chat : {1, 2, 3}) cache.Serve(Prompt(chat, 500));
      embed(2);
      for (int document = 10; document < 90; ++document) embed(document);
      EXPECT_EQ(cache.Match(Prompt(10, 600)), 0u) << "the cache was never full";
      for (const int chat : {1, 2, 3}) {
        EXPECT_GE(cache.Match(Prompt(chat, 600)), 496u) << KvEvictName(evict) << kind;
      }
    }
  }
}

}  // namespace
}  // namespace kvasir
