#include "engine/draft/passage.h"

#include <gtest/gtest.h>

#include <string>
#include <string_view>
#include <vector>

namespace kvasir {
namespace {

// Each character is a token.
std::string PassageOf(std::string_view text, std::string_view question, size_t length) {
  const auto tokens_of = [](std::string_view characters) {
    std::vector<TokenId> tokens;
    tokens.reserve(characters.size());
    for (const char character : characters) tokens.push_back(TokenId{character});
    return tokens;
  };
  const std::vector<TokenId> tokens = tokens_of(text);
  const std::span<const TokenId> found = FindPassage(tokens, tokens_of(question), length);
  return std::string(text.substr(static_cast<size_t>(found.data() - tokens.data()), found.size()));
}

TEST(FindPassage, ThePassageHasTheQuestionsTokensAndGoesOnBehindThem) {
  EXPECT_EQ(PassageOf("A...........B...........A.B.C1234...........C", "ABC", 12), "...A.B.C1234");
}

TEST(FindPassage, RareTokensCountMoreThanCommonAndRepeatedOnes) {
  EXPECT_EQ(PassageOf("abababababababab........X12......ab", "aXb", 6), "...X12");
}

TEST(FindPassage, TheEndOfTheQuestionCountsMost) {
  EXPECT_EQ(PassageOf("....A12........B34....", "AB", 6), "...B34");
  EXPECT_EQ(PassageOf("....A12........B34....", "BA", 6), "...A12");
}

TEST(FindPassage, ThePassageStaysWithinTheText) {
  EXPECT_EQ(PassageOf("A123456789", "A", 6), "A12345");
  EXPECT_EQ(PassageOf("123456789A", "A", 6), "56789A");
  EXPECT_EQ(PassageOf("123456789", "A", 6), "456789");
  EXPECT_EQ(PassageOf("A", "A", 1), "A");
}

}  // namespace
}  // namespace kvasir
