#include "engine/draft/speculation.h"

#include <gtest/gtest.h>

#include <limits>
#include <string>
#include <string_view>
#include <vector>

#include "base/rng.h"
#include "engine/draft/response_tables.h"

namespace kvasir {
namespace {

std::vector<TokenId> Ids(std::string_view text) {
  std::vector<TokenId> ids;
  for (const char c : text) ids.push_back(TokenId{c});
  return ids;
}

// What is guessed after `text`, which came token by token behind `prompt`.
std::string Guess(Drafter& drafter, std::string_view prompt, std::string_view text,
                  uint32_t most = kMaxDraftTokens) {
  std::vector<TokenId> known = Ids(prompt);
  drafter.Update(known);
  for (const char c : text) {
    known.push_back(TokenId{c});
    drafter.Update(known);
  }
  Draft draft;
  drafter.Propose(known, most, &draft);
  std::string guess;
  float before = 1.0f;
  for (uint32_t i = 0; i < draft.count; ++i) {
    EXPECT_GT(draft.chances[i], 0.0f);
    EXPECT_LE(draft.chances[i], before);
    before = draft.chances[i];
    guess.push_back(static_cast<char>(Index(draft.tokens[i])));
  }
  return guess;
}

std::string Guess(std::string_view prompt, std::string_view text, uint32_t most = kMaxDraftTokens) {
  Drafter drafter(1000);
  return Guess(drafter, prompt, text, most);
}

TEST(Drafter, TwoEqualTokensAreTheLeast) {
  EXPECT_EQ(Guess("abcdefgh", "x", 4), "");
  EXPECT_EQ(Guess("abcdefgh", "xb", 4), "");
  EXPECT_EQ(Guess("abcdefgh", "xbc", 4), "defg");
  EXPECT_EQ(Guess("abcdefgh", "xbc", 0), "");
}

TEST(Drafter, TheLongestMatchWinsThenTheLatest) {
  // "bc" stands last before 3, "abc" before 2, "zabc" before 1.
  EXPECT_EQ(Guess("zabc1 abc2 bc3 ", "zabc", 1), "1");
  EXPECT_EQ(Guess("zabc1 abc2 bc3 ", "yabc", 1), "2");
  EXPECT_EQ(Guess("zabc1 abc2 bc3 ", "ybc", 1), "3");
  EXPECT_EQ(Guess("abc1 abc2 abc3 ", "abc", 1), "3");
}

TEST(Drafter, WhatWasGeneratedIsASourceToo) { EXPECT_EQ(Guess("q", "one two, one ", 4), "two,"); }

TEST(Drafter, ACircleGoesOn) {
  EXPECT_EQ(Guess("ab", "ababab", 7), "abababa");
  EXPECT_EQ(Guess("x", "aaaa", 5), "aaaaa");
}

TEST(Drafter, AfterAChangedTokenTheCopyGoesOn) {
  EXPECT_EQ(Guess("the total of all orders", "> the t", 4), "otal");
  EXPECT_EQ(Guess("the total of all orders", "the totaX", 4), " of ");
  // After two changes nothing is certain any more.
  EXPECT_EQ(Guess("the total of all orders", "the totaXY", 4), "");
}

TEST(Drafter, TheCacheComesBeforeAShortMatch) {
  Drafter drafter(1000);
  EXPECT_TRUE(drafter.wants_cached());
  EXPECT_EQ(Guess(drafter, "abcdefgh", "xab", 3), "cde");
  drafter.OfferCached(Ids("123456"));
  EXPECT_FALSE(drafter.wants_cached());
  std::vector<TokenId> known = Ids("abcdefghxab");
  Draft draft;
  drafter.Propose(known, 3, &draft);
  EXPECT_EQ(Index(draft.tokens[0]), '1');
  EXPECT_EQ(draft.count, 3u);
  // It moves on with what comes, and ends with the first other token.
  known.push_back(TokenId{'1'});
  drafter.Update(known);
  drafter.Propose(known, 3, &draft);
  EXPECT_EQ(Index(draft.tokens[0]), '2');
  known.push_back(TokenId{'9'});
  drafter.Update(known);
  EXPECT_TRUE(drafter.wants_cached());
}

TEST(Drafter, ADraftModelGoesFirstAndRepeatedTextContinuesIt) {
  std::vector<TokenId> known;
  for (const int32_t id : {1, 2, 3, 4, 5, 6, 1, 2}) known.push_back(TokenId{id});
  Drafter drafter(/*max_tokens=*/64);
  drafter.Update(known);
  Draft draft;
  drafter.OfferModelled({{TokenId{9}}, {0.5f}, 1});
  drafter.Propose(known, 3, &draft);
  EXPECT_EQ(draft.count, 1u);
  EXPECT_EQ(draft.tokens[0], TokenId{9});

  drafter.OfferModelled({{TokenId{3}}, {0.9f}, 1});
  drafter.Propose(known, 3, &draft);
  ASSERT_EQ(draft.count, 3u);
  EXPECT_EQ(draft.tokens[2], TokenId{5});
  EXPECT_EQ(draft.chances[0], 0.9f);
  EXPECT_LT(draft.chances[1], 0.9f);

  known.push_back(TokenId{7});
  drafter.Update(known);
  drafter.Propose(known, 3, &draft);
  EXPECT_EQ(draft.count, 0u);
}

TEST(Drafter, ChancesFollowWhatCame) {
  // After "ab" something new each time.
  Drafter drafter(1000);
  Draft draft;
  std::vector<TokenId> known = Ids("ab0");
  drafter.Update(known);
  float first = 0.0f, last = 0.0f;
  for (char c = 'A'; c <= 'Z'; ++c) {
    known.push_back(TokenId{'a'});
    known.push_back(TokenId{'b'});
    drafter.Update(known);
    drafter.Propose(known, 1, &draft);
    ASSERT_EQ(draft.count, 1u);
    if (c == 'A') first = draft.chances[0];
    last = draft.chances[0];
    known.push_back(TokenId{c});
  }
  EXPECT_LT(last, first / 2);
  // Then the same text again and again: guesses become near certain.
  for (int round = 0; round < 8; ++round) {
    for (const char c : std::string_view("the same text again. ")) known.push_back(TokenId{c});
  }
  drafter.Update(known);
  drafter.Propose(known, 5, &draft);
  EXPECT_GT(draft.chances[4], 0.8f);
}

void Teach(ResponseTable& table, std::string_view prompt, std::string_view response, int times) {
  const std::vector<TokenId> known = Ids(std::string(prompt) + std::string(response));
  for (int i = 0; i < times; ++i) table.Learn(known, prompt.size());
}

std::string GuessWith(const ResponseTable& table, std::string_view prompt, uint32_t most) {
  const std::vector<TokenId> known = Ids(prompt);
  Drafter drafter(1000);
  drafter.Update(known);
  Draft draft;
  drafter.Propose(known, most, &draft, &table);
  std::string guess;
  for (uint32_t i = 0; i < draft.count; ++i) guess += static_cast<char>(Index(draft.tokens[i]));
  return guess;
}

TEST(ResponseTable, LearnsResponsesThatRecurButNoPrompts) {
  ResponseTable table;
  Teach(table, "12345>", "abcdef", 1);
  EXPECT_EQ(GuessWith(table, "9>", 8), "");
  Teach(table, "12345>", "abcdef", 2);
  EXPECT_EQ(GuessWith(table, "9>", 8), "abcdef");
  EXPECT_EQ(GuessWith(table, ">", 2), "ab");
  EXPECT_EQ(GuessWith(table, "123", 8), "");
}

TEST(ResponseTable, ALongerContextTellsApartWhatAShortOneCannot) {
  ResponseTable table;
  Teach(table, ">", "ab:1 cb:2.", 20);
  EXPECT_EQ(GuessWith(table, ">ab:", 1), "1");
  EXPECT_EQ(GuessWith(table, " cb:", 1), "2");
}

TEST(ResponseTable, FollowsAChangedHabitButNotOneException) {
  ResponseTable table;
  Teach(table, "task>", "a", 20);
  Teach(table, "task>", "b", 1);
  EXPECT_EQ(GuessWith(table, "task>", 1), "a");
  Teach(table, "task>", "b", 8);
  EXPECT_EQ(GuessWith(table, "task>", 1), "b");
}

TEST(ResponseTable, RandomTextGivesNoGuessesAndKeepsCommonText) {
  ResponseTable table;
  Teach(table, ">", "abcdef", 20);
  Rng rng(1);
  std::vector<TokenId> noise(5000);
  for (TokenId& token : noise) token = TokenId{static_cast<int32_t>(1000 + rng.Below(200))};
  table.Learn(noise, 1);
  for (int32_t id = 1000; id < 1200; ++id) {
    EXPECT_EQ(table.Predict(std::vector{TokenId{id}}).chance, 0.0f) << id;
  }
  EXPECT_EQ(GuessWith(table, ">", 8), "abcdef");
}

TEST(Drafter, TheLikelierOfAMatchAndEarlierResponsesWins) {
  ResponseTable table;
  Teach(table, "b", "XY", 6);
  EXPECT_EQ(GuessWith(table, "abcdef ab", 4), "XY");
  const std::string quote = "0123456789-ABCDEFGHIJKLMNOPQRSTU ab";
  EXPECT_EQ(GuessWith(table, quote + "cdef " + quote, 4), "cdef");
  // A match goes on behind a token on which both agree.
  EXPECT_EQ(GuessWith(table, "abXY12 ab", 4), "XY12");
}

TEST(ResponseTables, RootsAreApartAndTheLeastRecentOneMakesRoom) {
  const auto root = [](size_t number) { return BlockHash{{static_cast<uint8_t>(number)}}; };
  ResponseTables tables;
  for (size_t i = 0; i < ResponseTables::kMaxRoots; ++i) {
    EXPECT_FALSE(tables.Learn(root(i), Ids(">x"), 1));
  }
  for (int i = 0; i < 3; ++i) EXPECT_FALSE(tables.Learn(root(0), Ids("<abc"), 1));
  EXPECT_TRUE(tables.Learn(root(99), Ids(">x"), 1));
  EXPECT_EQ(tables.Find(root(1)), nullptr);
  ASSERT_NE(tables.Find(root(0)), nullptr);
  EXPECT_EQ(GuessWith(*tables.Find(root(0)), "<", 4), "abc");
  tables.Erase(root(0));
  EXPECT_EQ(tables.Find(root(0)), nullptr);
  ASSERT_NE(tables.Find(root(99)), nullptr);
  EXPECT_EQ(GuessWith(*tables.Find(root(99)), "<", 4), "");
}

// However the tokens come, in one call or many, the state is the same; guesses are what really
// followed an equal gram.
TEST(DrafterProperty, GuessesAreCopies) {
  for (const uint64_t seed : TestSeeds(200)) {
    SCOPED_TRACE(seed);
    Rng rng(seed);
    const auto alphabet = static_cast<uint64_t>(rng.Between(2, 200));
    const auto length = static_cast<size_t>(rng.Between(1, 600));
    Drafter drafter(static_cast<uint32_t>(length));
    std::vector<TokenId> known;
    while (known.size() < length) {
      const size_t more = std::min<size_t>(rng.Below(9) + 1, length - known.size());
      for (size_t i = 0; i < more; ++i) {
        known.push_back(TokenId{static_cast<int32_t>(rng.Below(alphabet))});
      }
      drafter.Update(known);
      Draft draft;
      drafter.Propose(known, static_cast<uint32_t>(rng.Below(20)), &draft);
      ASSERT_LE(draft.count, kMaxDraftTokens);
      if (draft.count == 0) continue;
      std::vector<TokenId> text = known;
      text.insert(text.end(), draft.tokens.begin(), draft.tokens.begin() + draft.count);
      // Somewhere before, the guessed tokens stand behind one another.
      bool found = false;
      for (size_t at = 1; at < known.size() && !found; ++at) {
        found = std::equal(draft.tokens.begin(), draft.tokens.begin() + draft.count,
                           text.begin() + static_cast<std::ptrdiff_t>(at));
      }
      ASSERT_TRUE(found);
    }
  }
}

constexpr double kNoLimit = std::numeric_limits<double>::infinity();

Draft Of(uint32_t count, float chance) {
  Draft draft;
  draft.count = count;
  float all = 1.0f;
  for (uint32_t i = 0; i < count; ++i) draft.chances[i] = all *= chance;
  return draft;
}

// Steps of r rows take base + r * slope.
StepCost Line(double base_us, double slope_us) {
  StepCost times{StepCost::Options()};
  for (int round = 0; round < 200; ++round) {
    for (uint32_t rows = 1; rows <= 64; ++rows) {
      times.ObserveDecode(rows, static_cast<TimeUs>(base_us + rows * slope_us));
    }
  }
  return times;
}

uint32_t Granted(std::vector<Draft> drafts, uint32_t streams, const StepCost& times,
                 uint32_t most_rows = 64, double most_us = kNoLimit) {
  const uint32_t sum = GrantDrafts(drafts, streams, most_rows, most_us, times);
  uint32_t counted = 0;
  for (const Draft& draft : drafts) counted += draft.count;
  EXPECT_EQ(sum, counted);
  return sum;
}

TEST(GrantDrafts, CheapRowsAreUsedDearOnesAreNot) {
  const StepCost memory_bound = Line(10'000, 200);
  const StepCost compute_bound = Line(10, 1'000);
  EXPECT_EQ(Granted({Of(15, 0.99f)}, 1, memory_bound), 15u);
  EXPECT_EQ(Granted({Of(15, 0.99f)}, 1, compute_bound), 0u);
  // Worse guesses: only the first ones are worth their rows.
  const uint32_t some = Granted({Of(15, 0.6f)}, 1, memory_bound);
  EXPECT_GT(some, 2u);
  EXPECT_LT(some, 10u);
  EXPECT_EQ(Granted({Of(15, 0.04f)}, 1, memory_bound), 0u);
}

TEST(GrantDrafts, OneStreamTakesASmallGain) {
  // The guess makes the step 25 % longer, and adds 0.3 tokens.
  EXPECT_EQ(Granted({Of(1, 0.3f)}, 1, Line(3'000, 1'000)), 1u);
}

TEST(GrantDrafts, OneStreamIsJudgedByItsOwnSteps) {
  StepCost times = Line(10, 1'000);  // Steps of several streams, with long contexts.
  times.ObserveLoneStream(1, 1'000);
  times.ObserveLoneStream(2, 1'100);
  EXPECT_EQ(Granted({Of(1, 0.5f)}, 1, times), 1u);
  EXPECT_EQ(Granted({Of(1, 0.5f), Of(1, 0.5f)}, 2, times), 0u);
}

TEST(GrantDrafts, TheBestGuessesComeFirst) {
  std::vector<Draft> drafts = {Of(15, 0.3f), Of(15, 0.95f)};
  GrantDrafts(drafts, 2, 6, kNoLimit, Line(10'000, 100));
  EXPECT_EQ(drafts[0].count, 0u);
  EXPECT_EQ(drafts[1].count, 6u);
}

TEST(GrantDrafts, StreamsWithoutGuessesAreHeldUpByAQuarterAtMost) {
  const StepCost times = Line(8'000, 1'000);
  const uint32_t beside_others = Granted({Of(15, 1.0f)}, 4, times);
  EXPECT_GT(beside_others, 0u);
  EXPECT_LE(beside_others, 3u);  // 12 ms alone, so 15 ms at most.
  EXPECT_EQ(Granted({Of(15, 1.0f), Of(15, 1.0f), Of(15, 1.0f), Of(15, 1.0f)}, 4, times), 60u);
}

TEST(GrantDrafts, KeepsWithinRowsAndTime) {
  const StepCost times = Line(10'000, 1'000);
  EXPECT_EQ(Granted({Of(15, 1.0f)}, 1, times, 4), 4u);
  EXPECT_EQ(Granted({Of(15, 1.0f)}, 1, times, 0), 0u);
  EXPECT_EQ(Granted({Of(15, 1.0f)}, 1, times, 64, 24'500), 13u);
  // A model whose step of 20.4 ms misses the target anyway may take twice as long.
  EXPECT_EQ(Granted({Of(15, 1.0f)}, 1, Line(18'000, 2'400), 64, 500), 8u);
  EXPECT_EQ(Granted({}, 3, times), 0u);
}

TEST(GrantDrafts, AllOfThemWhenForced) {
  std::vector<Draft> drafts = {Of(3, 0.01f), Of(15, 0.01f), Of(15, 0.01f)};
  EXPECT_EQ(GrantAllDrafts(drafts, 12), 12u);
  EXPECT_EQ(drafts[0].count, 3u);
  EXPECT_EQ(drafts[1].count, kForcedDraftTokens);
  EXPECT_EQ(drafts[2].count, 2u);
}

TEST(StepCostDecode, LearnsEachNumberOfRowsAndGuessesTheOthers) {
  StepCost times{StepCost::Options()};
  EXPECT_FALSE(times.decode_measured());
  EXPECT_GT(times.PredictDecode(2), times.PredictDecode(1));
  times.ObserveDecode(0, 5);
  times.ObserveDecode(1, 0);
  EXPECT_FALSE(times.decode_measured());
  for (int i = 0; i < 50; ++i) {
    times.ObserveDecode(1, 2'000);
    times.ObserveDecode(4, 5'000);
  }
  EXPECT_NEAR(times.PredictDecode(1), 2'000, 60);
  EXPECT_NEAR(times.PredictDecode(4), 5'000, 60);
  EXPECT_NEAR(times.PredictDecode(2), 3'000, 100);
  EXPECT_GT(times.PredictDecode(8), 5'000);
  EXPECT_GT(times.PredictDecode(200), times.PredictDecode(64));
}

// The rows of steps of one stream whose guesses are always right, until they stay the same.
std::vector<uint32_t> Tried(StepCost* times, double base_us, double slope_us) {
  std::vector<uint32_t> tried;
  while (tried.size() < 20) {
    std::vector<Draft> drafts = {Of(15, 1.0f)};
    const uint32_t rows = 1 + GrantDrafts(drafts, 1, 64, kNoLimit, *times);
    if (rows > 1 && !tried.empty() && rows == tried.back()) break;
    tried.push_back(rows);
    times->ObserveDecode(rows, static_cast<TimeUs>(base_us + slope_us * rows));
  }
  return tried;
}

TEST(StepCostDecode, SizesAreTriedByDoubling) {
  // Without any measurement the shape is believed. Then it is seen what a step without guesses
  // takes.
  StepCost unknown{StepCost::Options()};
  EXPECT_EQ(Tried(&unknown, 10'000, 100), (std::vector<uint32_t>{16, 1, 1, 1, 16}));
  StepCost begun{StepCost::Options()};
  begun.ObserveDecode(1, 10'100);
  const std::vector<uint32_t> tried = Tried(&begun, 10'000, 100);
  ASSERT_GT(tried.size(), 3u);
  EXPECT_EQ(std::vector<uint32_t>(tried.begin(), tried.begin() + 3),
            (std::vector<uint32_t>{1, 1, 2}));
  EXPECT_EQ(tried.back(), 16u);
  for (size_t i = 1; i < tried.size(); ++i) EXPECT_LE(tried[i], 3 * tried[i - 1]);
}

// A step of 8 rows that takes 6 ms, where each more takes 0.6: guesses must be better than 80 % to
// be worth that, which shows only beside steps without any.
TEST(GrantDrafts, StepsWithoutGuessesAreMeasuredNowAndThen) {
  StepCost times{StepCost::Options()};
  uint32_t without = 0;
  for (int step = 0; step < 2'000; ++step) {
    std::vector<Draft> drafts(8, Of(15, 0.7f));
    const uint32_t granted = GrantDrafts(drafts, 8, 56, kNoLimit, times);
    if (granted == 0) ++without;
    times.ObserveDecode(8 + granted, static_cast<TimeUs>(6'000 + 600 * granted));
  }
  EXPECT_GT(without, 1'980u);
  without = 0;
  for (int step = 0; step < 2'000; ++step) {
    std::vector<Draft> drafts(8, Of(15, 0.95f));
    const uint32_t granted = GrantDrafts(drafts, 8, 56, kNoLimit, times);
    if (granted == 0) ++without;
    times.ObserveDecode(8 + granted, static_cast<TimeUs>(6'000 + 600 * granted));
  }
  EXPECT_GE(without, 2'000u / 128);
  EXPECT_LT(without, 40u);
}

TEST(StepCostDecode, OneDisturbedStepIsNoRule) {
  StepCost times{StepCost::Options()};
  for (int i = 0; i < 20; ++i) times.ObserveDecode(3, 1'000);
  times.ObserveDecode(3, 1'000'000);
  EXPECT_LT(times.PredictDecode(3), 1'300);
}

TEST(StepCostDecode, WhatIsNotRenewedIsTriedAgain) {
  StepCost times{StepCost::Options()};
  for (int i = 0; i < 20; ++i) times.ObserveDecode(1, 1'000);
  for (int i = 0; i < 20; ++i) times.ObserveDecode(9, 10'000);
  EXPECT_GT(times.PredictDecode(9), 9'000);
  for (int i = 0; i < 4'000; ++i) times.ObserveDecode(1, 1'000);
  EXPECT_LT(times.PredictDecode(9), 2'500);
}

}  // namespace
}  // namespace kvasir
