// StateStaging: reads, advances and saves the states of recurrent sublayers ("parts") during a
// step.
//
// A state has the last inputs of a convolution, and in most parts a matrix for each head
// (StateShape). It is saved only at block borders, every 16 tokens. For each token since the last
// border, the sequence keeps a record: the values that are needed to apply that token to the state
// again. The rows (tokens) of the step get their records in scratch memory, which holds only the
// current part.
//
// A worker takes one strip at a time, which is up to 32 columns of a matrix. It rebuilds the strip
// in its own buffer from the saved state and the older records, and then advances it through the
// step's rows. So a row's result follows from the tokens alone, however they were cut into steps,
// and a rejected draft token needs no rollback.
//
// Other parts that need the inputs of earlier tokens (blend.h, key_index.h, ngram_table.h) keep
// them here too. They write the records, and call InputAt and Keep, but not Scan.
//
// Thread: a part first writes its inputs to the records, and then calls ConvolveRow, Scan and Keep
// in this order, with a barrier before each. Within each of them, any worker may take any strip, or
// any slice of a row.
#ifndef KVASIR_MODEL_CPU_STATE_STAGING_H_
#define KVASIR_MODEL_CPU_STATE_STAGING_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/recurrent/strip.h"
#include "model/batch.h"
#include "model/cpu/step.h"
#include "model/kv_memory.h"
#include "model/layers/state_shape.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class StateStaging {
 public:
  // One part's share of the states and records, which hold all parts one after another.
  struct Place {
    StateShape shape;
    size_t state_offset = 0;    // In floats, within a state.
    size_t records_offset = 0;  // In floats, within the records that a sequence keeps.
    // The convolution's weights: [groups of channels][taps][channels of a group].
    std::vector<float> weights;
  };
  // The operands of Scan that are not in the records. Each points to the step's first row.
  struct ScanRows {
    UpdateRule rule;
    // If heads share keys: whether neighbouring heads do. Otherwise head i has key i % key_count.
    bool grouped;
    StripInputs inputs;  // The queries, values and strengths of all heads.
    float* out;          // [rows][heads.width()]
  };

  // `parts` are all parts that this process runs. `memory` has the saved states and the sequences'
  // records. All arguments must outlive this object.
  StateStaging(std::span<const BoundPart> parts, const KvMemory& memory, CpuStep& step);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // One thread calls this in each step, after CpuStep::Begin and before the workers start.
  void Plan();

  // A part without a state has an empty shape. REQUIRES: `part` is an element of the constructor's
  // `parts`, not a copy of one.
  const Place& PlaceOf(const BoundPart& part) const {
    return places_[static_cast<size_t>(&part - first_part_)];
  }
  // The records of the step's rows. A part writes the convolution's input to the beginning of each.
  float* records() const { return records_; }
  float* record(const Place& place, uint32_t row) const {
    return RowOf(records_, row, place.shape.record_floats());
  }
  // The convolution's input at `position`, from the step's records, the sequence's records or its
  // saved state. Here and in Scan, `sequence` is an index into Batch::sequences. A convolution
  // reads StateShape::taps tokens, so a state keeps the taps - 1 inputs before its border.
  // REQUIRES: the position is not earlier than those.
  const float* InputAt(const Place& place, uint32_t sequence, uint32_t position) const;

  // Convolves a fraction `slice` of a row's channels, and returns which channels those are. They
  // are cut at multiples of key_dim, so a head of keys at the row's beginning is never divided.
  // `bias` and `out` have all channels; `bias` may be empty. If `silu` is true, SiLU is applied to
  // the result.
  Slice ConvolveRow(const Place& place, uint32_t row, Slice slice, std::span<const float> bias,
                    bool silu, std::span<float> out) const;

  // The number of strips in one sequence's state in one part. Scan must run for each `strip_index`
  // below it.
  static uint32_t StripCount(const StateHeads& heads) { return heads.count * StripsOfHead(heads); }
  // Advances one strip through the rows of a sequence, writes its columns of rows.out, and saves it
  // at the borders. REQUIRES: the rows' records have their keys and decays.
  void Scan(int worker, const Place& place, const ScanRows& rows, uint32_t sequence,
            uint32_t strip_index);

  // Saves the rest of what later steps need: the convolution's inputs in the states at the borders,
  // and the records since the last border. The copying is spread evenly over the sequence's rows,
  // so this must be called for every slice of every row.
  void Keep(int worker, const Place& place, uint32_t row, Slice slice);

 private:
  static uint32_t StripsOfHead(const StateHeads& heads) {
    return (heads.dim + kMaxStripCols - 1) / kMaxStripCols;
  }
  // The part's share of the saved state in `slot`; null for kNoBlock.
  float* StateIn(const Place& place, BlockId slot) const;
  // The record that the sequence keeps for `position`, which is after its last border.
  float* NewestRecord(const Place& place, const StateView& view, uint32_t position) const;

  const BoundPart* first_part_;
  const KvMemory& memory_;
  CpuStep& step_;
  std::vector<Place> places_;         // [parts]
  std::vector<uint32_t> first_rows_;  // [sequences] Each one's first row in the step.
  float* records_ = nullptr;          // [rows][record_floats]
  std::vector<float*> strips_;        // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STATE_STAGING_H_
