#include "model/vision/image_layout.h"

#include <fmt/core.h>

#include <algorithm>
#include <cmath>
#include <utility>

namespace kvasir {
namespace {

// The arithmetic below is in double and in the order of Transformers', so that sizes agree where
// a quotient is nearly whole.
int Floored(double value) { return std::max(1, static_cast<int>(value)); }
int PartsOf(int pixels, uint32_t part) { return (pixels - 1) / static_cast<int>(part) + 1; }

// Each of these returns the numbers of columns and lines.

ImageSize GridWithinRows(const ImageSettings& settings, ImageSize size) {
  const double cell = settings.row_pixels;
  const double pixels = static_cast<double>(size.pixel_count());
  // Halves are rounded to even.
  const ImageSize grid = {static_cast<int>(std::nearbyint(size.width / cell)),
                          static_cast<int>(std::nearbyint(size.height / cell))};
  if (grid.pixel_count() > settings.max_rows) {
    const double factor = std::sqrt(pixels / (settings.max_rows * cell * cell));
    return {Floored(size.width / factor / cell), Floored(size.height / factor / cell)};
  }
  if (grid.pixel_count() >= settings.min_rows) return grid;
  const double factor = std::sqrt(settings.min_rows * cell * cell / pixels);
  return {Floored(std::ceil(size.width * factor / cell)),
          Floored(std::ceil(size.height * factor / cell))};
}

ImageSize GridFillingRows(const ImageSettings& settings, ImageSize size) {
  const double cell = settings.row_pixels;
  const double factor =
      std::sqrt(settings.max_rows * cell * cell / static_cast<double>(size.pixel_count()));
  return {Floored(factor * size.width / cell), Floored(factor * size.height / cell)};
}

ImageSize GridWithinSide(const ImageSettings& settings, ImageSize size) {
  for (uint32_t side = settings.max_side;; side -= settings.row_pixels) {
    const double ratio =
        std::max(1.0, static_cast<double>(std::max(size.width, size.height)) / side);
    const ImageSize grid = {PartsOf(Floored(size.width / ratio), settings.row_pixels),
                            PartsOf(Floored(size.height / ratio), settings.row_pixels)};
    if (grid.pixel_count() <= settings.max_rows || side <= settings.row_pixels) return grid;
  }
}

UnitShape ShapeOfSquare(const ImageSettings& settings) {
  const uint32_t lines = settings.side / settings.row_pixels;
  return {settings.side, settings.side, lines, lines};
}

UnitShape ShapeOfWhole(const ImageSettings& settings, ImageSize size) {
  if (settings.sizing == ImageSizing::kSquare) return ShapeOfSquare(settings);
  const ImageSize grid =
      settings.sizing == ImageSizing::kWithinRows    ? GridWithinRows(settings, size)
      : settings.sizing == ImageSizing::kFillingRows ? GridFillingRows(settings, size)
                                                     : GridWithinSide(settings, size);
  // A very thin picture is squeezed, because its short side cannot shrink any further.
  const uint32_t most =
      std::min<uint32_t>(settings.max_rows, (settings.max_side - 1) / settings.row_pixels + 1);
  uint32_t columns = std::min<uint32_t>(grid.width, most);
  uint32_t lines = std::min<uint32_t>(grid.height, most);
  uint32_t& longer = columns >= lines ? columns : lines;
  longer = std::min(longer, settings.max_rows / std::min(columns, lines));
  return {columns * settings.row_pixels, lines * settings.row_pixels, lines, columns,
          !settings.line_break.empty()};
}

// A picture is resized twice: to the longest side, and then to whole tiles.
struct Tiling {
  ImageSize scaled;
  ImageSize tiles;  // How many.
};

Tiling TilingFor(ImageSize size, int longest, uint32_t side) {
  const auto shorter = [](ImageSize of, int longer) {
    const double aspect = static_cast<double>(of.width) / of.height;
    return static_cast<int>(of.width >= of.height ? longer / aspect : longer * aspect);
  };
  const auto like = [](ImageSize of, int longer, int other) {
    return of.width >= of.height ? ImageSize{longer, other} : ImageSize{other, longer};
  };
  const int first = shorter(size, longest);
  const ImageSize scaled = like(size, longest, std::max(1, first + first % 2));
  const int count = PartsOf(std::max(scaled.width, scaled.height), side);
  const int second = std::max(1, shorter(scaled, count * static_cast<int>(side)));
  return {scaled, like(scaled, count, PartsOf(second, side))};
}

Tiling TilingOf(const ImageSettings& settings, ImageSize size) {
  const int side = static_cast<int>(settings.side);
  for (int longest = static_cast<int>(settings.max_side);; longest -= side) {
    const Tiling tiling = TilingFor(size, std::max(longest, side), settings.side);
    const int64_t rows = (tiling.tiles.pixel_count() + 1) * ShapeOfSquare(settings).rows();
    if (rows <= settings.max_rows || longest <= side) return tiling;
  }
}

}  // namespace

ImageLayout LayOutImage(const ImageSettings& settings, ImageSize size) {
  if (settings.sizing != ImageSizing::kTiles) {
    return {{ShapeOfWhole(settings, size)}, {settings.before, settings.after}};
  }
  const ImageSize tiles = TilingOf(settings, size).tiles;
  ImageLayout layout;
  for (int line = 0; tiles.pixel_count() > 1 && line < tiles.height; ++line) {
    for (int column = 0; column < tiles.width; ++column) {
      layout.texts.push_back(fmt::format("{}{}<row_{}_col_{}>", line > 0 && column == 0 ? "\n" : "",
                                         settings.before, line + 1, column + 1));
    }
  }
  layout.texts.push_back((layout.texts.empty() ? "" : "\n\n") + settings.before + "<global-img>");
  layout.units.assign(layout.texts.size(), ShapeOfSquare(settings));
  layout.texts.push_back(settings.after);
  return layout;
}

ImageSize ScaledSize(const ImageSettings& settings, ImageSize size) {
  if (settings.sizing == ImageSizing::kTiles) return TilingOf(settings, size).scaled;
  const UnitShape shape = ShapeOfWhole(settings, size);
  return {static_cast<int>(shape.width), static_cast<int>(shape.height)};
}

std::vector<Image> CutIntoUnits(const ImageSettings& settings, const Image& picture) {
  std::vector<Image> units;
  if (settings.sizing != ImageSizing::kTiles) {
    const UnitShape shape = ShapeOfWhole(settings, picture.size);
    const ImageSize size = {static_cast<int>(shape.width), static_cast<int>(shape.height)};
    units.push_back(Resize(picture, size, settings.filter));
    return units;
  }
  const auto [scaled, tiles] = TilingOf(settings, picture.size);
  const int side = static_cast<int>(settings.side);
  const Image whole = Resize(Resize(picture, scaled, settings.filter),
                             {tiles.width * side, tiles.height * side}, settings.filter);
  for (int line = 0; tiles.pixel_count() > 1 && line < tiles.height; ++line) {
    for (int column = 0; column < tiles.width; ++column) {
      units.push_back(Crop(whole, column * side, line * side, {side, side}));
    }
  }
  units.push_back(Resize(whole, {side, side}, settings.filter));
  return units;
}

uint32_t MaxUnitRows(const ImageSettings& settings) {
  if (settings.sizing == ImageSizing::kTiles || settings.sizing == ImageSizing::kSquare) {
    return ShapeOfSquare(settings).rows();
  }
  const uint32_t max_lines =
      std::min(settings.max_rows, settings.max_side / settings.row_pixels + 1);
  return settings.max_rows + (settings.line_break.empty() ? 0 : max_lines - 1);
}

}  // namespace kvasir
