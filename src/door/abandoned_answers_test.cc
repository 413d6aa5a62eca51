#include "door/abandoned_answers.h"

#include <gtest/gtest.h>

#include <cstddef>
#include <cstdint>
#include <string>
#include <utility>

#include "base/manual_clock_for_test.h"
#include "wire/fields.h"
#include "wire/router_client.h"

namespace kvasir {
namespace {

class AbandonedAnswersTest : public ::testing::Test {
 protected:
  struct Asker {
    std::string key = "ann";
    std::string body = "body";
    std::string salt = {};
    std::string client = {};  // Of a router.

    HttpRequest request() const {
      HttpRequest made;
      made.headers.Add("X-Api-Key", key);
      if (!client.empty()) made.headers.Add(kClientField, FormatRouterClient(client, ""));
      return made;
    }
    AnswerScopes scopes() const { return AnswerScopes::Of(key, request(), salt); }
  };

  AbandonedAnswer Ask(const Asker& asker, const std::string& known = "") {
    clock_.Advance(1);
    AbandonedAnswer answer = table_.Begin(asker.request(), asker.body + asker.salt);
    table_.Take(known, &answer);
    answer.scopes = asker.scopes();
    answer.max_continuations = kMaxUnseededContinuations;
    return answer;
  }

  // An attempt that adds `more`, one token for each byte, and is abandoned.
  AbandonedAnswer Abandon(const Asker& asker, const std::string& more) {
    AbandonedAnswer answer = Ask(asker);
    answer.Advance(answer.bookmarks + more, answer.tokens + more.size());
    table_.Keep(answer);
    return answer;
  }

  ManualClock clock_;
  AbandonedAnswers table_{clock_};
};

TEST_F(AbandonedAnswersTest, OnlyTheSameRequestTakesAnAnswerAndOnlyOnce) {
  Abandon({}, "a");
  for (const Asker& other : {Asker{.key = "bob"}, Asker{.body = "else"}, Asker{.client = "eve"}}) {
    EXPECT_EQ(Ask(other).bookmarks, "");
  }
  EXPECT_EQ(Ask({}, "b").bookmarks, "");
  EXPECT_EQ(Ask({}).bookmarks, "a");
  EXPECT_EQ(Ask({}).bookmarks, "");
}

TEST_F(AbandonedAnswersTest, AnAnswerExpiresEvenIfItsRetriesAreTurnedAway) {
  Abandon({}, "a");
  clock_.Advance(AbandonedAnswers::kKeepUs - 10);
  AbandonedAnswer retry = Ask({});
  EXPECT_EQ(retry.bookmarks, "a");
  table_.Keep(std::move(retry));
  clock_.Advance(10);
  EXPECT_EQ(Ask({}).bookmarks, "");
}

TEST_F(AbandonedAnswersTest, OnlyRetriesThatAddTokensCountAsContinuations) {
  for (const char* more : {"a", "", "b", "", "c"}) Abandon({}, more);
  EXPECT_EQ(Abandon({}, "d").bookmarks, "abcd");
  EXPECT_EQ(Ask({}).bookmarks, "");
}

TEST_F(AbandonedAnswersTest, LateTokensJoinOnlyAnAnswerThatIsStillKept) {
  AbandonedAnswer answer = Abandon({}, "a");
  answer.Advance("ab", 2);
  table_.Extend(answer);
  EXPECT_EQ(Ask({}, "a").tokens, 2U);
  table_.Extend(answer);
  EXPECT_EQ(Ask({}).bookmarks, "");
}

TEST_F(AbandonedAnswersTest, AClearErasesExactlyItsScope) {
  const Asker askers[] = {{}, {.salt = "s"}, {.salt = "t", .client = "eve"}, {.key = "bob"}};
  const auto left_after = [&](const Asker& clearer, bool all_salts) {
    for (const Asker& asker : askers) Abandon(asker, "x");
    table_.Clear(clearer.scopes(), all_salts);
    std::string left;
    for (const Asker& asker : askers) left += Ask(asker).bookmarks.empty() ? '-' : 'x';
    return left;
  };
  EXPECT_EQ(left_after(askers[0], false), "-xxx");
  EXPECT_EQ(left_after(askers[1], false), "x-xx");
  EXPECT_EQ(left_after(askers[2], true), "xx-x");
  EXPECT_EQ(left_after(askers[0], true), "---x");
}

TEST_F(AbandonedAnswersTest, AnAnswerThatRanDuringAClearIsNotKept) {
  AbandonedAnswer running = Ask({});
  table_.Clear(running.scopes, /*all_salts=*/false);
  running.Advance("a", 1);
  table_.Keep(running);
  EXPECT_EQ(Ask({}).bookmarks, "");
}

TEST_F(AbandonedAnswersTest, ARetryThatWasSlowOnItsWayDoesNotSlipPastAClear) {
  const Asker asker;
  clock_.Advance(1'000);  // The answer begins.
  clock_.Advance(10);
  table_.Clear(asker.scopes(), /*all_salts=*/false);
  clock_.Advance(10);
  HttpRequest retry = asker.request();
  retry.headers.Add(kRetryField, "20");
  EXPECT_TRUE(table_.RefusesRetry(retry, asker.scopes()));

  clock_.Advance(5'000'000);
  EXPECT_FALSE(table_.RefusesRetry(retry, asker.scopes()));
  EXPECT_TRUE(table_.RefusesRetry(retry, asker.scopes(), AbandonedAnswers::kMaxTravelUs));
  EXPECT_FALSE(
      table_.RefusesRetry(retry, Asker{.key = "bob"}.scopes(), AbandonedAnswers::kMaxTravelUs));
}

TEST_F(AbandonedAnswersTest, AKeyThatFillsTheTableDisplacesOnlyItsOwnOldestAnswers) {
  constexpr size_t kBytes = 1 << 20;
  constexpr size_t kCount = 40;
  Abandon({.key = "bob"}, std::string(kBytes, 'b'));
  for (size_t i = 0; i < kCount; ++i) {
    Abandon({.body = std::to_string(i)}, std::string(kBytes, 'a'));
  }
  size_t bytes = Ask({.key = "bob"}).bookmarks.size();
  EXPECT_EQ(bytes, kBytes);
  for (size_t i = 0; i < kCount; ++i) {
    const size_t kept = Ask({.body = std::to_string(i)}).bookmarks.size();
    EXPECT_EQ(kept, i < kCount - 14 ? 0 : kBytes) << i;
    bytes += kept;
  }
  EXPECT_LE(bytes, AbandonedAnswers::kMaxBytes);
}

}  // namespace
}  // namespace kvasir
