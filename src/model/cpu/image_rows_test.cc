// Rows of images in the forward pass, against the float64 reference, and cut in every way.
#include "model/image_rows.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <string>
#include <vector>

#include "gguf/tiny_model_for_test.h"
#include "model/cpu/runner.h"
#include "model/plain_kv_for_test.h"
#include "model/reference/forward.h"

namespace kvasir {
namespace {

// A tiny model and a prompt with three images. Two of them touch, and the last one crosses the border
// of a chunk of attention.
class PromptWithImages {
 public:
  static constexpr uint32_t kTokens = 280;

  PromptWithImages(const std::string& family, const ImageInput& input, uint32_t vectors)
      : bytes_(TinyModel(family, {.layers = 7, .context = kTokens})),
        file_(*GgufFile::Parse(BytesOf(bytes_))),
        config_(*ReadModelConfig(file_)),
        images_({{3, 20, 5}, {23, 6, 2}, {245, 24, 4}}) {
    config_.images = input;
    Rng rng(3);
    for (uint32_t i = 0; i < kTokens; ++i) {
      tokens_.push_back(TokenId{static_cast<int32_t>(rng.Below(config_.vocab_size))});
    }
    const size_t row_floats = size_t{vectors} * config_.d_model;
    values_.resize(kTokens * row_floats);
    for (float& value : values_) value = rng.Normal();
    for (BatchImage& image : images_) {
      image.values = std::span(values_).subspan(image.begin * row_floats, image.rows * row_floats);
    }
  }

  // The logits at the end, after steps that end at `ends` and one for the rest.
  std::vector<float> Logits(std::vector<uint32_t> ends, int workers) const {
    WorkerTeam team(workers);
    const Weights weights = *Weights::Load(file_, config_, team, {});
    const auto runner = *CpuModelRunner::Create(config_, weights, PlainMemory(config_, 1, kTokens),
                                                {kTokens, 1, 1}, team);
    const PlainKv kv(runner->kv_memory(), 0, kTokens);
    ends.push_back(kTokens);
    uint32_t start = 0;
    for (const uint32_t end : ends) {
      // An end that lies before the start is a hit that ends there.
      if (end > start) {
        Batch batch = {{{std::span(tokens_).subspan(start, end - start), start,
                         end - start - (end == kTokens ? 1 : 0), kv.view(start)}}};
        batch.sequences[0].images = images_;
        runner->Run(batch);
      }
      start = end;
    }
    return {runner->logits(0).begin(), runner->logits(0).end()};
  }

  double ErrorAgainst(const ImageInput& input) const {
    ModelConfig config = config_;
    config.images = input;
    const uint32_t last = kTokens - 1;
    const std::vector<double> expected =
        ReferenceModel(file_, config, 1).Logits(tokens_, {&last, 1}, images_)->front();
    const std::vector<float> logits = Logits({}, 1);
    double error = 0;
    for (size_t i = 0; i < logits.size(); ++i) {
      error = std::max(error, std::abs(logits[i] - expected[i]));
    }
    return error;
  }

 private:
  std::string bytes_;
  GgufFile file_;
  ModelConfig config_;
  std::vector<BatchImage> images_;
  std::vector<TokenId> tokens_;
  std::vector<float> values_;
};

constexpr double kImageRowsError = 0.005;

TEST(ImageRows, TextGoesOnBehindTheLongerSideOfAnImage) {
  const std::vector<BatchImage> images = {{2, 6, 3}, {9, 8, 2}};
  std::string positions;
  for (const uint32_t index : {1, 2, 4, 7, 8, 9, 16, 17}) {
    const GridPosition at = GridPositionAt(images, index);
    positions += fmt::format("{},{},{} ", at.time, at.line, at.column);
  }
  EXPECT_EQ(positions, "1,1,1 2,2,2 2,2,4 2,3,4 5,5,5 6,6,6 6,9,7 10,10,10 ");
}

TEST(ImageRows, CausalImagesMatchTheReferenceAndMayBeCutAnywhere) {
  const ImageInput grid = {.line_pairs = 3, .column_pairs = 2};
  for (const char* family : {"llama", "gemma3"}) {
    SCOPED_TRACE(family);
    const PromptWithImages prompt(family, grid, /*vectors=*/3);
    EXPECT_LT(prompt.ErrorAgainst(grid), kImageRowsError);
    EXPECT_GT(prompt.ErrorAgainst({}), 2 * kImageRowsError);
    EXPECT_EQ(prompt.Logits({5, 6, 25, 250, 257, 279}, 2), prompt.Logits({}, 1));
  }
}

TEST(ImageRows, BidirectionalImagesMatchTheReferenceAlsoAfterAHitInsideThem) {
  using enum ImageInput::Bidirectional;
  for (const ImageInput::Bidirectional layers : {kWindowLayers, kAllLayers}) {
    const PromptWithImages prompt("gemma3", {layers}, /*vectors=*/1);
    EXPECT_LT(prompt.ErrorAgainst({layers}), kImageRowsError);
    EXPECT_GT(prompt.ErrorAgainst({kNone}), 2 * kImageRowsError);
    EXPECT_EQ(prompt.Logits({23, 16, 23, 29, 269, 252, 269, 266, 270}, 3), prompt.Logits({}, 1));
  }
}

}  // namespace
}  // namespace kvasir
