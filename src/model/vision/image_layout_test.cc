#include "model/vision/image_layout.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <string>
#include <vector>

#include "base/rng.h"

namespace kvasir {
namespace {

// The settings of Qwen3-VL, Gemma 4, Ministral 3 and SmolVLM-256M.
std::vector<ImageSettings> ReleasedImageSettings() {
  std::vector<ImageSettings> all(4);
  const auto set = [&](size_t i, ImageSizing sizing, uint32_t row_pixels, uint32_t max_rows) {
    all[i].sizing = sizing;
    all[i].row_pixels = row_pixels;
    all[i].max_rows = max_rows;
  };
  set(0, ImageSizing::kWithinRows, 32, 2048);
  set(1, ImageSizing::kFillingRows, 48, 280);
  set(2, ImageSizing::kWithinSide, 28, 2048);
  set(3, ImageSizing::kTiles, 64, 2048);
  all[0].min_rows = 64;
  all[2].max_side = 1540;
  all[2].line_break = "|";
  all[3].side = 512;
  all[3].max_side = 2048;
  all[3].before = all[3].after = "#";
  return all;
}

TEST(ImageLayout, SizesAreThoseOfTransformers) {
  const struct {
    ImageSize picture;
    ImageSize resized[3];
    size_t tile_count;
  } cases[] = {{{1920, 1080}, {{1920, 1088}, {1056, 576}, {1540, 868}}, 13},
               {{3840, 2160}, {{1920, 1056}, {1056, 576}, {1540, 868}}, 13},
               {{1080, 2400}, {{960, 2144}, {528, 1152}, {700, 1540}}, 9},
               {{336, 272}, {{320, 256}, {864, 720}, {336, 280}}, 17},
               {{640, 480}, {{640, 480}, {912, 672}, {644, 504}}, 13},
               {{1, 1}, {{256, 256}, {768, 768}, {28, 28}}, 17},
               {{37, 91}, {{192, 416}, {480, 1248}, {56, 112}}, 9},
               {{3000, 16}, {{3520, 32}, {10992, 48}, {1540, 28}}, 5},
               {{1024, 256}, {{1024, 256}, {1584, 384}, {1036, 280}}, 5},
               {{1025, 257}, {{1024, 256}, {1584, 384}, {1036, 280}}, 9}};
  const std::vector<ImageSettings> all = ReleasedImageSettings();
  for (const auto& one : cases) {
    SCOPED_TRACE(testing::Message() << one.picture.width << " x " << one.picture.height);
    for (size_t i = 0; i < 3; ++i) {
      const UnitShape shape = LayOutImage(all[i], one.picture).units.at(0);
      EXPECT_EQ(shape.width, static_cast<uint32_t>(one.resized[i].width)) << i;
      EXPECT_EQ(shape.height, static_cast<uint32_t>(one.resized[i].height)) << i;
    }
    EXPECT_EQ(LayOutImage(all[3], one.picture).units.size(), one.tile_count);
  }
}

TEST(ImageLayout, TilesAreNamedByTheirPlacesAndASingleOneIsTheOverview) {
  ImageSettings tiles = ReleasedImageSettings()[3];
  tiles.max_rows = 5 * 64;
  EXPECT_THAT(LayOutImage(tiles, {100, 100}).texts,
              testing::ElementsAre("#<row_1_col_1>", "#<row_1_col_2>", "\n#<row_2_col_1>",
                                   "#<row_2_col_2>", "\n\n#<global-img>", "#"));
  tiles.max_rows = 1;
  EXPECT_THAT(LayOutImage(tiles, {100, 100}).texts, testing::ElementsAre("#<global-img>", "#"));
}

TEST(ImageLayout, NoSizeExceedsTheLimit) {
  Rng rng(1);
  const auto any = [&](int bits) { return 1 + rng.Below(uint64_t{1} << rng.Between(0, bits)); };
  for (ImageSettings settings : ReleasedImageSettings()) {
    for (int i = 0; i < 2000; ++i) {
      settings.max_rows = static_cast<uint32_t>(any(14));
      settings.min_rows = std::min(64u, settings.max_rows);
      const ImageSize size = {static_cast<int>(any(24)), static_cast<int>(any(24))};
      const ImageLayout layout = LayOutImage(settings, size);
      const UnitShape& shape = layout.units.at(0);
      ASSERT_EQ(layout.texts.size(), layout.units.size() + 1);
      ASSERT_GT(shape.encoded_rows(), 0u);
      ASSERT_LE(shape.rows(), MaxUnitRows(settings));
      ASSERT_LE(layout.units.size() * shape.encoded_rows(),
                std::max(settings.max_rows, settings.side / 8));
    }
  }
}

}  // namespace
}  // namespace kvasir
