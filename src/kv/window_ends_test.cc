// A cache whose window groups have far fewer blocks than group 0.
#include "kv/window_ends.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <string>
#include <vector>

#include "base/rng.h"
#include "kv/cache_for_test.h"
#include "kv/kv_fit.h"

namespace kvasir {
namespace {

constexpr uint32_t kStepTokens = 64;
constexpr uint32_t kSystemTokens = 1000;

// Each window group has the blocks of a running sequence and of about `windows` more windows.
KvCache::Options FewWindowBlocks(uint32_t windows, KvType k = KvType::kF16) {
  KvCache::Options options;
  options.layout = {16, {k, k}, {{{0}, 1, 16, 0}, {{1}, 1, 16, 128}, {{2}, 2, 32, 48}}};
  options.block_counts = {2000, 13 + 10 * windows, 8 + 5 * windows};
  options.max_sequences = 4;
  options.max_sequence_tokens = 4096;
  return options;
}

// Runs a request whose answer is computed a token at a time; returns how many tokens were reused.
uint32_t Converse(CheckedCache& cache, const std::vector<TokenId>& prompt, uint32_t system_tokens,
                  const std::vector<TokenId>& answer = {}) {
  KvPrompt named = cache.Named(prompt);
  named.places.system_tokens = system_tokens;
  const auto length = static_cast<uint32_t>(prompt.size() + answer.size());
  const SequenceId id = cache->Open(named, length).value_or(SequenceId{});
  const uint32_t reused = cache->computed(id);
  EXPECT_TRUE(cache.Compute(id, prompt, kStepTokens));
  EXPECT_TRUE(cache.Compute(id, Join(prompt, answer), 1));
  cache->Close(id);
  cache->CheckInvariants();
  return reused;
}

std::vector<TokenId> AfterSystem(int question, uint32_t tokens) {
  return Join(Prompt(1, kSystemTokens), Prompt(question, tokens));
}

TEST(WindowEnds, TheEndsOfSystemPromptPromptAndAnswerOutlastAllOtherWindows) {
  for (const KvType type : {KvType::kF16, KvType::kInt4}) {
    for (uint32_t shift = 0; shift < 16; ++shift) {
      SCOPED_TRACE(std::string(KvTypeName(type)) + " " + std::to_string(shift));
      CheckedCache cache(FewWindowBlocks(3, type));
      const std::vector<TokenId> prompt = AfterSystem(2, 400 + shift);
      const std::vector<TokenId> answer = Prompt(3, 400);
      Converse(cache, prompt, kSystemTokens, answer);
      // Far more window blocks pass than there are.
      const std::vector<TokenId> other = Prompt(4, 3000);
      const SequenceId id = cache.Open(other).value_or(SequenceId{});
      ASSERT_TRUE(cache.Compute(id, Prompt(4, 2000), kStepTokens));
      const auto found = [&](const std::vector<TokenId>& tokens) {
        return cache.Match(Join(tokens, Prompt(5, 9)));
      };
      const auto whole = [&](size_t tokens) {
        return type == KvType::kF16 ? tokens : tokens / 16 * 16;
      };
      EXPECT_EQ(found(Prompt(1, kSystemTokens)), whole(kSystemTokens));
      EXPECT_EQ(found(prompt), whole(prompt.size()));
      // Staged keys of the last token's unit are not in a block.
      EXPECT_EQ(found(Join(prompt, answer)),
                whole(prompt.size() + answer.size() - (type == KvType::kF16 ? 0 : 1)));
      EXPECT_EQ(found(Prompt(1, 700)), 0U) << "the windows between the ends are gone";
    }
  }
}

TEST(WindowEnds, ASystemPromptOutlastsTheQuestionsThatFollowIt) {
  CheckedCache cache(FewWindowBlocks(1));
  EXPECT_EQ(Converse(cache, AfterSystem(2, 300), kSystemTokens, Prompt(3, 200)), 0U);
  for (int question = 10; question < 50; ++question) {
    EXPECT_EQ(Converse(cache, AfterSystem(question, 300), kSystemTokens, Prompt(3, 200)),
              kSystemTokens);
  }
}

TEST(WindowEnds, ALongConversationRenewsTheWindowOfItsSystemPrompt) {
  CheckedCache cache(FewWindowBlocks(3));
  std::vector<TokenId> said = Prompt(1, kSystemTokens);
  for (int turn = 0; turn < 9; ++turn) {
    const std::vector<TokenId> prompt = Join(said, Prompt(10 + turn, 50));
    EXPECT_EQ(Converse(cache, prompt, kSystemTokens, Prompt(3, 50)), turn == 0 ? 0 : said.size());
    said = Join(prompt, Prompt(3, 50));
    Converse(cache, Prompt(100 + turn, 100), 0);
  }
  EXPECT_EQ(cache.Match(AfterSystem(2, 10)), kSystemTokens);
}

TEST(WindowEnds, AWindowThatIsNotUsedAgainMakesWayInTheEnd) {
  CheckedCache cache(FewWindowBlocks(1));
  Converse(cache, AfterSystem(2, 10), kSystemTokens);
  for (int name = 10; name < 14; ++name) Converse(cache, Prompt(name, 100), 0);
  EXPECT_EQ(cache.Match(AfterSystem(3, 10)), kSystemTokens)
      << "it is worth more than short prompts";
  for (int name = 14; name < 80; ++name) Converse(cache, Prompt(name, 100), 0);
  EXPECT_EQ(cache.Match(AfterSystem(3, 10)), 0U);
}

// Without a chat template nothing tells where the common part of prompts ends.
TEST(WindowEnds, AShortQuestionMayBeReplacedAfterALongAnswer) {
  CheckedCache cache(FewWindowBlocks(3));
  Converse(cache, AfterSystem(2, 45), 0, Prompt(3, 900));
  EXPECT_EQ(cache.Match(AfterSystem(4, 45)), kSystemTokens);
}

TEST(WindowEnds, ThePlaceWhereTwoPromptsPartedIsKeptForTheThird) {
  CheckedCache cache(FewWindowBlocks(2));
  Converse(cache, AfterSystem(2, 900), 0);
  EXPECT_EQ(Converse(cache, AfterSystem(3, 900), 0), 0U);
  EXPECT_EQ(Converse(cache, AfterSystem(4, 900), 0), kSystemTokens);
}

TEST(WindowEnds, TheQuestionAMarkAndAForkInAStoreKeepTheirWindows) {
  CheckedCache cache(FewWindowBlocks(4));
  const std::vector<TokenId> tokens = Prompt(1, 3000);
  KvPrompt prompt = cache.Named(tokens);
  prompt.places.AddMark(700);
  prompt.places.question_tokens = 1500;
  const SequenceId id = cache->Open(prompt).value_or(SequenceId{});
  cache->NoteFork(id, 2000);
  ASSERT_TRUE(cache.Compute(id, tokens, kStepTokens));
  cache->Close(id);
  for (const uint32_t end : {700u, 1500u, 2000u}) {
    EXPECT_EQ(cache.Match(Join(Prompt(1, end), Prompt(2, 9))), end);
  }
  EXPECT_EQ(cache.Match(Join(Prompt(1, 1200), Prompt(2, 9))), 704u);
}

TEST(WindowEnds, OthersCanJoinARunningSequenceAtItsLastFullBlock) {
  CheckedCache cache(FewWindowBlocks(0));
  const SequenceId id = cache.Open(Prompt(1, 900)).value_or(SequenceId{});
  for (uint32_t computed = 400; computed < 440; ++computed) {
    ASSERT_TRUE(cache.Compute(id, Prompt(1, computed), kStepTokens));
    cache->EvictAll();
    EXPECT_EQ(cache.Match(Prompt(1, 900)), computed / 16 * 16);
  }
}

TEST(WindowEnds, PinsKeepTheirWindowsAndAtMostHalfOfAWindowGroup) {
  CheckedCache cache(FewWindowBlocks(1));
  Converse(cache, Prompt(1, 320), 0);
  ASSERT_EQ(cache.Pin(Prompt(1, 320), {kNever}).outcome, KvPinOutcome::kPinned);
  for (int name = 2; name < 9; ++name) Converse(cache, Prompt(name, 1600), 0);
  EXPECT_EQ(cache.Match(Prompt(1, 321)), 320U);
  const KvPin second = cache.Pin(Prompt(8, 1600), {kNever});
  EXPECT_EQ(second.outcome, KvPinOutcome::kOverLimit);
  EXPECT_TRUE(second.of_window);
  EXPECT_EQ(second.blocks, 8U);
  EXPECT_EQ(second.limit, 11U);
  EXPECT_EQ(cache->counters().dropped_pins, 0U);
}

TEST(WindowEnds, EveryStrategyReachesTheWholeContextWithTheBlocksOfOneWindow) {
  for (const KvStrategy strategy : kAllKvStrategies) {
    for (const KvType type : kAllKvTypes) {
      KvCache::Options options = FewWindowBlocks(0, type);
      options.strategy = strategy;
      CheckedCache cache(options);
      EXPECT_EQ(cache->max_tokens_alone(), 4096U);
      Converse(cache, Prompt(1, 4001), 0, Prompt(2, 95));
      EXPECT_EQ(cache->counters().failed_reserves, 0U);
    }
  }
}

TEST(WindowEnds, SequencesFitTogetherIfTheirWindowsAndOneStepDo) {
  CheckedCache cache(
      FewWindowBlocks(2));  // 33 blocks: two windows of 10, and 4 for a step, but not three.
  std::vector<KvDemand> demands;
  for (int name = 1; name <= 3; ++name) {
    demands.push_back({cache.Open(Prompt(name, 1000)).value_or(SequenceId{}), 1000});
    EXPECT_EQ(KvFit(*cache).FitsTogether({demands, kStepTokens}), name < 3);
  }
  for (uint32_t end = 50; end <= 1000; end += 50) {
    ASSERT_TRUE(cache.Compute(demands[0].id, Prompt(1, end)));
    ASSERT_TRUE(cache.Compute(demands[1].id, Prompt(2, end)));
  }
}

TEST(WindowEnds, QuestionsAfterALongPrefixStartOnlyIfTheirAnswersHaveRoom) {
  const auto admitted = [](uint32_t answer_tokens) {
    CheckedCache cache(FewWindowBlocks(2));
    Converse(cache, AfterSystem(2, 5), kSystemTokens);
    std::vector<KvDemand> demands;
    for (int name = 3; name < 7; ++name) {
      const auto id = cache.Open(AfterSystem(name, 5), kRoot, kSystemTokens + 5 + answer_tokens);
      demands.push_back({id.value_or(SequenceId{}), kSystemTokens + 6});
      if (!KvFit(*cache).FitsTogether({demands, kStepTokens})) return demands.size() - 1;
    }
    return demands.size();
  };
  EXPECT_EQ(admitted(10), 4U);
  EXPECT_EQ(admitted(500), 2U) << "each needs a window of its own, beside the one that they share";
}

// What a cache answers to random requests: reused tokens, room, and whether all would fit.
std::vector<uint32_t> DecisionsOf(const KvCache::Options& options, uint64_t seed) {
  CheckedCache cache(options);
  Rng rng(seed);
  const auto below = [&](uint64_t bound) { return static_cast<uint32_t>(rng.Below(bound)); };
  std::vector<KvDemand> open;
  std::vector<std::vector<TokenId>> texts(options.max_sequences);
  std::vector<uint32_t> decisions;
  for (int step = 0; step < 500; ++step) {
    if (open.size() < options.max_sequences && (open.empty() || below(3) == 0)) {
      std::vector<TokenId> text = Prompt(static_cast<int>(below(2)), below(300));
      text = Join(text, Prompt(2 + step, 1 + below(200)));
      const auto tokens = static_cast<uint32_t>(text.size());
      const KvNewcomer newcomer = {cache.Named(text), tokens, /*reuse=*/true, tokens};
      const bool would_fit = KvFit(*cache).FitsTogether({open, kStepTokens, {&newcomer, 1}});
      const SequenceId id = cache.Open(text, kRoot, tokens).value_or(SequenceId{});
      open.push_back({id, tokens});
      texts[Index(id)] = text;
      decisions.push_back(cache->computed(id));
      decisions.push_back(KvFit(*cache).FitsTogether({open, kStepTokens}) ? 1001 : 1000);
      EXPECT_EQ(decisions.back(), would_fit ? 1001U : 1000U)
          << "a trial differs from an opened sequence";
    }
    const auto one = open.begin() + below(open.size());
    std::vector<TokenId> part = texts[Index(one->id)];
    part.resize(std::min(one->tokens, cache->computed(one->id) + 1 + below(kStepTokens)));
    const bool room = cache.Compute(one->id, part);
    decisions.push_back(room ? 1 : 0);
    if (room && part.size() < one->tokens) continue;
    cache->Close(one->id);
    open.erase(one);
  }
  EXPECT_GT(cache->counters().failed_reserves, 0U);
  return decisions;
}

TEST(WindowEnds, GroupsOfEqualSizeDecideLikeGroupZeroAlone) {
  for (const KvStrategy strategy : kAllKvStrategies) {
    for (const uint64_t seed : TestSeeds(3)) {
      KvCache::Options options = FewWindowBlocks(0);
      options.strategy = strategy;
      options.max_sequence_tokens = 512;
      options.block_counts = {44, 44, 44};
      const std::vector<uint32_t> with_windows = DecisionsOf(options, seed);
      options.layout.groups.resize(1);
      options.block_counts.resize(1);
      const std::vector<uint32_t> without = DecisionsOf(options, seed);
      for (size_t i = 0; i < without.size(); ++i) {
        ASSERT_EQ(with_windows.at(i), without[i])
            << KvStrategyName(strategy) << ", decision " << i << ", KVASIR_TEST_SEED=" << seed;
      }
    }
  }
}

}  // namespace
}  // namespace kvasir
