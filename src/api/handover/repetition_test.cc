#include "api/handover/repetition.h"

#include <gtest/gtest.h>

#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

std::vector<TokenId> RandomTokens(size_t count, uint64_t seed) {
  Rng rng(seed);
  std::vector<TokenId> tokens(count);
  for (TokenId& token : tokens) token = TokenId{static_cast<int32_t>(rng.Below(1000))};
  return tokens;
}

std::vector<TokenId> WithCopies(std::vector<TokenId> tokens, size_t period, size_t count) {
  const std::vector<TokenId> piece = RandomTokens(period, 2);
  for (size_t i = 0; i < count; ++i) tokens.insert(tokens.end(), piece.begin(), piece.end());
  return tokens;
}

TEST(RepeatsItself, FindsLoopsOfAnyLength) {
  EXPECT_TRUE(RepeatsItself(WithCopies({}, 1, 32)));
  EXPECT_TRUE(RepeatsItself(WithCopies(RandomTokens(500, 1), 7, 20)));
  EXPECT_TRUE(RepeatsItself(WithCopies(RandomTokens(500, 1), 300, 3)));
}

TEST(RepeatsItself, SparesQuotesListsAndLoopsThatHaveEnded) {
  EXPECT_FALSE(RepeatsItself(WithCopies({}, 1, 10)));
  EXPECT_FALSE(RepeatsItself(WithCopies({}, 300, 2)));
  EXPECT_FALSE(RepeatsItself(WithCopies(WithCopies({}, 1, 500), 40, 1)));
  std::vector<TokenId> list;
  for (int32_t item = 0; item < 100; ++item) {
    list = WithCopies(std::move(list), 30, 1);
    list.push_back(TokenId{1000 + item});
  }
  EXPECT_FALSE(RepeatsItself(list));
}

}  // namespace
}  // namespace kvasir
