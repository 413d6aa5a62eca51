#include "kernels/rows/logits_row.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <limits>
#include <numeric>
#include <vector>

#include "base/rng.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

constexpr float kInfinity = std::numeric_limits<float>::infinity();
constexpr float kNotANumber = std::numeric_limits<float>::quiet_NaN();

class LogitsRowTest : public ::testing::Test {
 protected:
  ~LogitsRowTest() override { SetActiveIsa(before_); }
  const Isa before_ = ActiveIsa();
};

// A row with its notes taken `blocks_at_once` blocks at a time.
class NotedRow {
 public:
  NotedRow(std::vector<float> values, size_t blocks_at_once) : values_(std::move(values)) {
    const size_t blocks = LogitsBlocks(values_.size());
    maxima_.assign(blocks, kNotANumber);
    sums_.assign(blocks, -1.0f);
    for (size_t b = 0; b < blocks; b += blocks_at_once) {
      const size_t count = std::min(blocks_at_once, blocks - b);
      const size_t begin = b * kLogitsBlock;
      const size_t size = std::min(count * kLogitsBlock, values_.size() - begin);
      SummarizeBlocks(std::span(values_).subspan(begin, size), std::span(maxima_).subspan(b, count),
                      std::span(sums_).subspan(b, count));
    }
  }
  std::span<const float> plain() const { return values_; }
  LogitsRow noted() const { return {values_, maxima_, sums_}; }
  LogitsRow without_sums() const { return {values_, maxima_, {}}; }

 private:
  std::vector<float> values_;
  std::vector<float> maxima_;
  std::vector<float> sums_;
};

// Equal values, infinities and what is not a number, in whole blocks too.
std::vector<float> NastyLogits(Rng& rng, size_t size) {
  std::vector<float> x(size);
  const uint64_t kind = rng.Below(4);
  for (float& v : x) {
    v = kind == 0 ? static_cast<float>(rng.Below(5)) : rng.Normal() * 4.0f;
    if (kind == 1 && rng.Below(40) == 0) v = rng.Below(2) == 0 ? -kInfinity : kNotANumber;
  }
  if (kind >= 2) {
    const size_t begin = rng.Below(size);
    const size_t end = std::min(size, begin + rng.Below(3 * kLogitsBlock));
    for (size_t i = begin; i < end; ++i) x[i] = kind == 2 ? -kInfinity : x[begin];
  }
  if (rng.Below(8) == 0) x[rng.Below(size)] = kInfinity;
  return x;
}

std::vector<uint32_t> BestOf(const LogitsRow& row, uint32_t count) {
  std::vector<uint32_t> scratch(row.values.size(), 0xDEADBEEF);
  std::vector<uint32_t> out(std::min<size_t>(count, row.values.size()));
  EXPECT_EQ(TopK(row, count, scratch, out), out.size());
  return out;
}

uint32_t BitsOf(float value) { return std::bit_cast<uint32_t>(value); }

TEST_F(LogitsRowTest, TemperedBlocksGiveTheSumOfATemperedCopy) {
  Rng rng(9);
  for (int trial = 0; trial < 12; ++trial) {
    const std::vector<float> x = NastyLogits(rng, 1 + rng.Below(40000));
    const double max = 17.3, factor = 1 / 0.7;
    std::vector<float> copy;
    for (const float logit : x) copy.push_back(static_cast<float>((logit - max) * factor));
    const float expected = LogSumExp(copy);
    for (const Isa isa : SupportedIsas()) {
      SetActiveIsa(isa);
      std::vector<float> maxima(LogitsBlocks(x.size())), sums(maxima.size());
      for (size_t b = 0; b < maxima.size(); ++b) {
        const std::span<const float> rest = std::span(x).subspan(b * kLogitsBlock);
        SummarizeTempered(rest.first(std::min<size_t>(rest.size(), kLogitsBlock)), max, factor,
                          maxima[b], sums[b]);
      }
      const float got = LogSumExp(maxima, sums);
      EXPECT_TRUE(got == expected || (std::isnan(got) && std::isnan(expected))) << IsaName(isa);
    }
  }
}

TEST_F(LogitsRowTest, NotesChangeNothing) {
  for (const uint64_t seed : TestSeeds(30)) {
    Rng rng(seed);
    for (const size_t size : {1, 511, 512, 513, 4096, 12'345, 65'536 + 3}) {
      const std::vector<float> x = NastyLogits(rng, size);
      SetActiveIsa(Isa::kScalar);
      const uint32_t best = ArgMax(x);
      const float log_sum = LogSumExp(x);
      for (const Isa isa : SupportedIsas()) {
        SetActiveIsa(isa);
        const NotedRow row(x, 1 + rng.Below(4));
        for (const LogitsRow& form : {LogitsRow(row.plain()), row.noted(), row.without_sums()}) {
          ASSERT_EQ(ArgMax(form), best) << "seed " << seed << " size " << size;
          if (std::isnan(log_sum)) {
            ASSERT_TRUE(std::isnan(LogSumExp(form))) << "seed " << seed << " size " << size;
          } else {
            ASSERT_EQ(BitsOf(LogSumExp(form)), BitsOf(log_sum))
                << "seed " << seed << " size " << size << " " << IsaName(isa);
          }
        }
        for (const uint32_t count : {1u, 7u, 20u, 40u}) {
          ASSERT_EQ(BestOf(row.noted(), count), BestOf(row.plain(), count))
              << "seed " << seed << " size " << size << " count " << count;
        }
      }
    }
  }
}

// All indices in the order of TopK.
std::vector<uint32_t> StablySorted(std::span<const float> x) {
  const auto value = [x](uint32_t id) { return std::isnan(x[id]) ? -kInfinity : x[id]; };
  std::vector<uint32_t> ids(x.size());
  std::iota(ids.begin(), ids.end(), 0u);
  std::stable_sort(ids.begin(), ids.end(),
                   [&](uint32_t a, uint32_t b) { return value(a) > value(b); });
  return ids;
}

// The counts lie around the limits of the radix sort and of the threshold. That sort needs more room
// in `out` than `count`.
TEST_F(LogitsRowTest, LongRankingsAreThoseOfAStableSort) {
  constexpr uint32_t kSize = 16 * 1024 + 5;
  for (const uint64_t seed : TestSeeds(12)) {
    Rng rng(seed);
    std::vector<float> x = NastyLogits(rng, kSize);
    for (const float tiny : {0.0f, -0.0f, 1e-42f, -1e-42f}) {
      for (int i = 0; i < 20; ++i) x[rng.Below(kSize)] = tiny;
    }
    const std::vector<uint32_t> expected = StablySorted(x);
    for (const uint32_t count : {511u, 512u, 1024u, 1025u, kSize - 1, kSize}) {
      for (const uint32_t room : {count, kSize}) {
        std::vector<uint32_t> scratch(kSize), out(room);
        ASSERT_EQ(TopK(x, count, scratch, out), count);
        ASSERT_TRUE(std::equal(out.begin(), out.begin() + count, expected.begin()))
            << "seed " << seed << " count " << count << " room " << room;
      }
    }
  }
}

TEST_F(LogitsRowTest, NotesAreReadInsteadOfTheRow) {
  // A block that no note speaks for cannot win, whatever lies in it.
  NotedRow row(std::vector<float>(64 * kLogitsBlock, 1.0f), 2);
  LogitsRow noted = row.noted();
  std::vector<float> maxima(noted.maxima.begin(), noted.maxima.end());
  maxima[5] = 2.0f;
  noted.maxima = maxima;
  EXPECT_EQ(ArgMax(noted) / kLogitsBlock, 5u);
}

}  // namespace
}  // namespace kvasir
