// What follows for a row of a sequence from the sequence's images (BatchSequence::images).
#ifndef KVASIR_MODEL_IMAGE_ROWS_H_
#define KVASIR_MODEL_IMAGE_ROWS_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>

#include "model/batch.h"

namespace kvasir {

// The image that has a row at `position`; null for text.
inline const BatchImage* ImageAt(std::span<const BatchImage> images, uint32_t position) {
  const auto found = std::partition_point(
      images.begin(), images.end(), [&](const BatchImage& one) { return one.end() <= position; });
  return found != images.end() && found->begin <= position ? &*found : nullptr;
}

// All vectors of the image's row at `position`; empty for text.
inline std::span<const float> ImageRowAt(std::span<const BatchImage> images, uint32_t position) {
  const BatchImage* image = ImageAt(images, position);
  if (image == nullptr) return {};
  const size_t floats = image->values.size() / image->rows;
  return image->values.subspan((position - image->begin) * floats, floats);
}

// The positions of M-RoPE, which are equal for text. Only angles use them.
struct GridPosition {
  uint32_t time;
  uint32_t line;
  uint32_t column;
};

// An image at p gives its rows (p, p + line, p + column), and text goes on at p + max(lines, columns).
// Source: Qwen2-VL, arXiv:2409.12191.
inline GridPosition GridPositionAt(std::span<const BatchImage> images, uint32_t position) {
  uint32_t saved = 0;
  for (const BatchImage& image : images) {
    if (position < image.begin) break;
    if (position < image.end()) {
      const uint32_t time = image.begin - saved;
      const uint32_t row = position - image.begin;
      return {time, time + row / image.columns, time + row % image.columns};
    }
    saved += image.rows - std::max(image.rows / image.columns, image.columns);
  }
  return {position - saved, position - saved, position - saved};
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_IMAGE_ROWS_H_
