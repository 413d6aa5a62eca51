#include "model/draft/guess_logits.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <vector>

namespace kvasir {
namespace {

TEST(GuessLogits, ReadsTheFirstTokensTheLastOnesAndThoseOfTheNewestText) {
  constexpr uint32_t kVocab = 40007, kCols = 32;
  // The logit of a token is its number, times the first value of the input.
  std::vector<float> file(size_t{kVocab} * kCols);
  for (uint32_t token = 0; token < kVocab; ++token) file[token * kCols] = static_cast<float>(token);
  PackedMatrix matrix = {WeightFormat::kF32, kVocab, kCols};
  const HugeBuffer packed = *HugeBuffer::Allocate(PackedBytes(matrix));
  PackPanels(matrix.format, std::as_bytes(std::span(file)), kVocab, kCols, 0, matrix.panel_count(),
             packed.bytes());
  matrix.bytes = packed.data();
  GuessLogits logits = *GuessLogits::Create(matrix, /*max_rows=*/2);
  logits.input(0)[0] = 1.0f;
  logits.input(1)[0] = -1.0f;
  WorkerTeam team(2);

  std::vector<TokenId> text(GuessLogits::kNewestTokens + 1, TokenId{35001});
  text.front() = TokenId{36000};
  logits.Include(text);
  logits.Compute(team, 2);
  for (uint32_t token = 0; token < kVocab; ++token) {
    const bool is_read = token < 32768 || token >= 38992 || (token >= 34992 && token < 35008);
    ASSERT_EQ(logits.row(0).values[token], is_read ? static_cast<float>(token) : -INFINITY);
  }
  EXPECT_EQ(ArgMax(logits.row(0)), kVocab - 1);
  EXPECT_NEAR(LogSumExp(logits.row(1)), -std::log(1 - std::exp(-1.0)), 1e-5);

  logits.Compute(team, 1);
  EXPECT_EQ(logits.row(0).values[35001], -INFINITY);
}

}  // namespace
}  // namespace kvasir
