// The reference forward pass against the float64 oracle: every listed logit, both models.
//
// The oracle multiplies float64 activations with float32 dequantized weights; the reference does
// the same except that it holds K and V as float32. Anything beyond rounding means that one of the
// two computes another model.
#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <cmath>
#include <thread>

#include "base/repeats_for_test.h"
#include "gguf/file.h"
#include "io/mapped_file.h"
#include "model/config/model_config.h"
#include "model/reference/forward.h"
#include "tests/golden/golden_model.h"

namespace kvasir {
namespace {

constexpr double kTolerance = 5e-4;
// `every` is printed with four decimals.
constexpr double kEveryTolerance = kTolerance + 5e-5;

double LogSumExpOf(const std::vector<double>& logits) {
  const double max = *std::max_element(logits.begin(), logits.end());
  double sum = 0.0;
  for (const double logit : logits) sum += std::exp(logit - max);
  return max + std::log(sum);
}

struct Deviation {
  size_t logits = 0;
  double logit = 0.0;      // Largest |reference - oracle| of a listed logit.
  double logsumexp = 0.0;  // Likewise.

  void Add(const GoldenPosition& golden, const std::vector<double>& found) {
    for (size_t i = 0; i < golden.ids.size(); ++i) {
      logit = std::max(logit, std::abs(found[golden.ids[i]] - golden.logits[i]));
    }
    logits += golden.ids.size();
    logsumexp = std::max(logsumexp, std::abs(LogSumExpOf(found) - golden.logsumexp));
  }
};

struct Deviations {
  Deviation listed;  // At GoldenRow::positions.
  Deviation every;   // At GoldenRow::every.
};

// One pass gives the logits for both: it costs the same for any number of positions.
Deviations Compare(const ReferenceModel& model, const GoldenRow& row, bool with_every) {
  std::vector<uint32_t> positions;
  for (const GoldenPosition& golden : row.positions) positions.push_back(golden.position);
  if (with_every) {
    for (const GoldenPosition& golden : row.every) positions.push_back(golden.position);
  }
  const auto logits = model.Logits(row.tokens, positions);
  EXPECT_TRUE(logits.ok()) << MessageOf(logits.status());
  Deviations deviations;
  for (size_t i = 0; logits.ok() && i < logits->size(); ++i) {
    const size_t listed = row.positions.size();
    if (i < listed) deviations.listed.Add(row.positions[i], (*logits)[i]);
    if (i >= listed) deviations.every.Add(row.every[i - listed], (*logits)[i]);
  }
  return deviations;
}

void ExpectAgreement(const char* file_name, uint32_t max_tokens) {
  const std::optional<std::string> path = GoldenModelPath(file_name);
  if (!path.has_value()) return;
  const auto file = MappedFile::Open(*path);
  ASSERT_TRUE(file.ok()) << MessageOf(file.status());
  const auto gguf = GgufFile::Parse(file->bytes());
  ASSERT_TRUE(gguf.ok()) << MessageOf(gguf.status());
  const auto config = ReadModelConfig(*gguf);
  ASSERT_TRUE(config.ok()) << MessageOf(config.status());
  const ReferenceModel model(*gguf, *config, WorkerTeam::UsableCores());

  std::vector<GoldenRow> rows = LoadGoldenRows(file_name);
  ASSERT_FALSE(rows.empty());
  for (GoldenRow& row : rows) {
    SCOPED_TRACE(row.label);
    row.tokens.resize(std::min<size_t>(row.tokens.size(), max_tokens));
    std::erase_if(row.positions, [&](const auto& golden) { return golden.position >= max_tokens; });
    // All positions of one short row: a mistake at odd positions only would escape the listed ones.
    const bool with_every = &row == &rows.at(1);
    ASSERT_FALSE(row.positions.empty());
    const auto start = std::chrono::steady_clock::now();
    const auto [deviation, every] = Compare(model, row, with_every);
    const std::chrono::duration<double> took = std::chrono::steady_clock::now() - start;
    EXPECT_GE(deviation.logits, row.positions.size() * 32);
    EXPECT_LE(deviation.logit, kTolerance);
    EXPECT_LE(deviation.logsumexp, kTolerance);
    std::printf("%s: %zu tokens, %zu logits: max |error| %.2e, of logsumexp %.2e (%.1f s)\n",
                row.label.c_str(), row.tokens.size(), deviation.logits, deviation.logit,
                deviation.logsumexp, took.count());
    if (!with_every) continue;
    EXPECT_EQ(every.logits, row.tokens.size() * 32);
    EXPECT_LE(every.logit, kEveryTolerance);
  }
}

// This model has no window, so the reference computes all later positions in the same way.
TEST(ReferenceGolden, SmolLm2AgreesWithTheOracle) { ExpectAgreement(kSmolLm2, 257); }

TEST(ReferenceGolden, Gemma3AgreesWithTheOracle) {
  if (SkipsRepeat()) return;
  ExpectAgreement(kGemma3, UINT32_MAX);
}

}  // namespace
}  // namespace kvasir
