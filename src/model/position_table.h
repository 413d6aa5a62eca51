// PositionTable: the numbers that attention derives from a token's position.
//
// A runner fills one record of floats for each row of a step, for all layers. Layers that turn alike
// share their cosines and sines. Thread: immutable.
#ifndef KVASIR_MODEL_POSITION_TABLE_H_
#define KVASIR_MODEL_POSITION_TABLE_H_

#include <cstdint>
#include <span>
#include <vector>

#include "model/batch.h"
#include "model/config/model_config.h"

namespace kvasir {

class PositionTable {
 public:
  // Where a layer's attention finds its numbers in a record.
  struct Place {
    uint32_t angles = 0;        // Cosines [rope.dim / 2], then as many sines.
    uint32_t query_factor = 0;  // QueryGrowth::At, if its rate is not 0.
  };

  explicit PositionTable(const ModelConfig& config);

  uint32_t record_floats() const { return record_floats_; }
  Place place(uint32_t layer) const { return places_[layer]; }
  // `images` are those of the row's sequence.
  void Fill(uint32_t position, float* record, std::span<const BatchImage> images = {}) const;

 private:
  struct Turn {
    std::vector<double> frequencies;
    double magnitude;
    uint32_t offset;
  };
  struct Factor {
    QueryGrowth growth;
    uint32_t offset;
  };

  uint32_t PlaceAngles(const RopeConfig& rope);
  uint32_t PlaceFactor(const QueryGrowth& growth);

  ImageInput images_;
  std::vector<Turn> turns_;
  std::vector<Factor> factors_;
  std::vector<Place> places_;  // [layers]
  uint32_t record_floats_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_POSITION_TABLE_H_
