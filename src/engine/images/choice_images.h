// ChoiceImages: the images of a choice's prompt, and which of them have their rows at hand.
//
// ImageSupply writes it, and StepPlanner plans only tokens whose rows are there.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_IMAGES_CHOICE_IMAGES_H_
#define KVASIR_ENGINE_IMAGES_CHOICE_IMAGES_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "engine/stores/stored_values.h"
#include "model/batch.h"
#include "request/prompt.h"
#include "request/request.h"

namespace kvasir {

// The rows of one unit under one root. All choices that need them share it.
struct UnitRows {
  enum class State : uint8_t {
    kAsked,    // The stores have not answered.
    kMissing,  // The encoder must produce them.
    kReady,
    kNoMemory,
  };

  BlockHash root;
  ClearGeneration generation;
  bool no_store = false;
  PromptImage image;  // From the first prompt that needed it.
  ValueUsers users = ValueUsers::kOthers;
  State state = State::kAsked;
  StoredValue rows = nullptr;  // Floats, once it is ready.
  ImageTokens untold = {};     // How they came. The first request that gets them reports it.

  bool may_save() const { return !no_store && !generation.has_ended(); }
};

struct ChoiceImages {
  ChoiceImages() = default;
  explicit ChoiceImages(std::span<const PromptImage> images) : held(images.size()) {
    for (const PromptImage& image : images) {
      const UnitShape& shape = image.shape;
      batch.push_back({image.offset, shape.rows(), shape.line_breaks ? 1 : shape.columns, {}});
    }
  }

  // The index of the first unit that ends after `position`; the number of units if there is none.
  size_t IndexFrom(uint32_t position) const {
    const auto passed = [position](const BatchImage& image) { return image.end() <= position; };
    return static_cast<size_t>(std::partition_point(batch.begin(), batch.end(), passed) -
                               batch.begin());
  }

  // How many of the `rows` tokens from `position` on can be computed now.
  uint32_t ReadyRows(uint32_t position, uint32_t rows) const {
    for (size_t i = IndexFrom(position); i < batch.size(); ++i) {
      if (batch[i].values.empty()) {
        return std::min(rows, std::max(batch[i].begin, position) - position);
      }
    }
    return rows;
  }

  std::vector<BatchImage> batch;                // [unit] Has values only while it is held.
  std::vector<std::shared_ptr<UnitRows>> held;  // [unit] Those that the next steps need.
  double encoder_us = 0;  // The time to encode the held ones that are missing.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_IMAGES_CHOICE_IMAGES_H_
