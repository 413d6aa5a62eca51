#include "model/position_table.h"

#include <utility>

#include "kernels/rows/row_ops.h"
#include "model/image_rows.h"

namespace kvasir {

PositionTable::PositionTable(const ModelConfig& config)
    : images_(config.images), places_(config.layer_count()) {
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const Attention* attention = config.layers[i].Find<Attention>();
    if (attention == nullptr) continue;
    if (attention->rope.dim != 0) places_[i].angles = PlaceAngles(attention->rope);
    if (attention->query_growth.rate != 0.0) {
      places_[i].query_factor = PlaceFactor(attention->query_growth);
    }
  }
}

uint32_t PositionTable::PlaceAngles(const RopeConfig& rope) {
  std::vector<double> frequencies = rope.Frequencies();
  for (const Turn& turn : turns_) {
    if (turn.frequencies == frequencies && turn.magnitude == rope.magnitude) return turn.offset;
  }
  turns_.push_back({std::move(frequencies), rope.magnitude, record_floats_});
  record_floats_ += rope.dim;
  return turns_.back().offset;
}

uint32_t PositionTable::PlaceFactor(const QueryGrowth& growth) {
  for (const Factor& factor : factors_) {
    if (factor.growth == growth) return factor.offset;
  }
  factors_.push_back({growth, record_floats_});
  record_floats_ += 4;  // What follows in a record stays aligned to 16 bytes.
  return factors_.back().offset;
}

void PositionTable::Fill(uint32_t position, float* record,
                         std::span<const BatchImage> images) const {
  const GridPosition grid = GridPositionAt(images_.has_grid() ? images : images.first(0), position);
  for (const Turn& turn : turns_) {
    const size_t half = turn.frequencies.size();
    float* const cosine = record + turn.offset;
    const auto fill = [&](uint32_t at, size_t pair, size_t count) {
      RopeTable(at, std::span(turn.frequencies).subspan(pair, count), {cosine + pair, count},
                {cosine + half + pair, count}, turn.magnitude);
    };
    fill(grid.time, 0, half);
    if (grid.line == grid.time && grid.column == grid.time) continue;
    for (size_t i = 0; i < half; ++i) {
      if (i % 3 == 1 && i / 3 < images_.line_pairs) fill(grid.line, i, 1);
      if (i % 3 == 2 && i / 3 < images_.column_pairs) fill(grid.column, i, 1);
    }
  }
  for (const Factor& factor : factors_) record[factor.offset] = factor.growth.At(position);
}

}  // namespace kvasir
