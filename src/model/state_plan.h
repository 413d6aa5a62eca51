// Where the parts of a model and the sequences of a step have their recurrent states, on any device.
// kernels/recurrent/state_site.h has what the parts do with them.
#ifndef KVASIR_MODEL_STATE_PLAN_H_
#define KVASIR_MODEL_STATE_PLAN_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/recurrent/state_site.h"
#include "kv/layout.h"
#include "model/batch.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

// One part's share of the states and records, which hold all parts one after another.
struct StateShare {
  StateShape shape = {};      // Empty for a part without a state.
  size_t state_offset = 0;    // In floats, within a state.
  size_t records_offset = 0;  // In floats, within the records that a sequence keeps.
};

// One for each of `parts`, which are all that `layout` covers.
std::vector<StateShare> StateSharesOf(std::span<const BoundPart> parts, const KvLayout& layout);

// The weights of a recurrent part's convolution, as files have them and as RecurrentRows wants them.
// Both are empty for other kinds.
std::span<const float> ConvolutionOf(const BoundPart& part);
std::vector<float> ConvolutionByTap(const BoundPart& part);

// The lists of a StateSite, with room for any step.
struct StateLists {
  StateSequence* sequences = nullptr;  // [max_sequences]
  uint32_t* row_sequences = nullptr;   // [max_rows]
  uint32_t* borders = nullptr;         // [MostBorders]

  static uint32_t MostBorders(const StepLimits& limits) {
    return limits.max_rows / kUnitTokens + 2 * limits.max_sequences;
  }

  // place_of(pool, id) says where a state's slot or a sequence's inputs lie in their pool.
  template <typename PlaceOf>
  void Fill(const Batch& batch, const KvLayout& layout, PlaceOf place_of) const {
    const auto state = [&](BlockId slot) {
      return slot == kNoBlock ? kNoStatePlace : place_of(layout.state_group(), slot);
    };
    uint32_t row = 0, border = 0;
    for (uint32_t i = 0; i < batch.sequences.size(); ++i) {
      const BatchSequence& own = batch.sequences[i];
      const StateView& view = own.kv.state;
      const auto size = static_cast<uint32_t>(own.tokens.size());
      sequences[i] = {row,
                      own.start,
                      own.start + size,
                      view.at,
                      state(view.from),
                      border,
                      place_of(layout.inputs_pool(), BlockId{view.inputs})};
      for (const BlockId slot : view.to) borders[border++] = state(slot);
      std::fill_n(row_sequences + row, size, i);
      row += size;
    }
  }
};

// The memory of all states and of the records that sequences keep.
struct StatePools {
  std::byte* states;
  std::byte* newest;
};

// The caller adds the records of the step's rows.
StateSite StateSiteOf(const StateShare& share, const KvLayout& layout, StatePools pools,
                      StateLists lists);

}  // namespace kvasir

#endif  // KVASIR_MODEL_STATE_PLAN_H_
