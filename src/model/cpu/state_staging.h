// StateStaging: takes the states of recurrent parts through the rows of a step.
//
// A sequence has its state at the border of a block, and the records of its tokens since then
// (StateView, StateShape). The rows of the step get records in scratch, which holds only the current
// part. A strip of a matrix is rebuilt in a worker's own buffer from the state and the older
// records, and then advanced through the rows. It is written only at borders. So a row's result
// follows from the tokens alone, however they were cut into steps, and a wrong guess leaves no trace.
//
// Thread: for each part, a barrier must separate writing the inputs, ConvolveRow, Scan and Keep.
// Within each of them, any worker may take any strip, or any slice of a row.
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
  // One recurrent part.
  struct Place {
    StateShape shape;
    size_t state_offset = 0;    // In floats, within a state,
    size_t records_offset = 0;  // and within a sequence's newest inputs.
    std::vector<float>
        weights;  // The convolution's: [groups of channels][taps][channels of a group].
  };
  // The operands of Scan that are not in the records. Each points to the step's first row.
  struct ScanRows {
    UpdateRule rule;
    bool grouped;        // Neighbouring heads share their keys; else head i has i % key_count.
    StripInputs inputs;  // Those of all heads.
    float* out;          // [rows][heads.width()]
  };

  // `parts`, `memory` and `step` must outlive this object.
  StateStaging(std::span<const BoundPart> parts, const KvMemory& memory, CpuStep& step);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // One thread calls this before the workers start.
  void Plan();

  // A part without a state has an empty shape.
  const Place& PlaceOf(const BoundPart& part) const {
    return places_[static_cast<size_t>(&part - first_part_)];
  }
  float* records() const { return records_; }
  float* record(const Place& place, uint32_t row) const {
    return RowOf(records_, row, place.shape.record_floats());
  }
  // The convolution's input at a position up to taps - 1 before the sequence's state.
  const float* InputAt(const Place& place, uint32_t sequence, uint32_t position) const;

  // The convolution of a slice of a row, from the inputs in its record and in those before it.
  // `bias` and `out` are whole rows. Returns the slice's channels, which divide no head of keys at
  // the row's beginning.
  Slice ConvolveRow(const Place& place, uint32_t row, Slice slice, std::span<const float> bias,
                    bool silu, std::span<float> out) const;

  // A sequence has so many strips.
  static uint32_t StripCount(const StateHeads& heads) { return heads.count * StripsOfHead(heads); }
  // Takes one strip through the rows of a sequence, whose records have their keys and decays.
  void Scan(int worker, const Place& place, const ScanRows& rows, uint32_t sequence,
            uint32_t strip_index);

  // Completes the states that the step writes, and keeps the records of the sequence's last block.
  // Each of the sequence's rows does an equal share of that, and this call a slice of the share.
  void Keep(int worker, const Place& place, uint32_t row, Slice slice);

 private:
  static uint32_t StripsOfHead(const StateHeads& heads) {
    return (heads.dim + kMaxStripCols - 1) / kMaxStripCols;
  }
  float* StateIn(const Place& place, BlockId slot) const;  // Null for kNoBlock.
  float* NewestRecord(const Place& place, const StateView& view, uint32_t position) const;

  const BoundPart* first_part_;
  const KvMemory& memory_;
  CpuStep& step_;
  std::vector<Place> places_;
  std::vector<uint32_t> first_rows_;  // [sequences]
  float* records_ = nullptr;          // [rows][record_floats]
  std::vector<float*> strips_;        // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STATE_STAGING_H_
