// StateStaging: gives the parts of a step their StateSite (kernels/recurrent/state_site.h) on the CPU.
//
// Beside the recurrent kinds, other parts need the inputs of earlier tokens (blend.h, key_index.h,
// ngram_table.h). They write their records to this class's memory, and call InputAt and Keep.
//
// Thread: any worker may take any slice of a row.
#ifndef KVASIR_MODEL_CPU_STATE_STAGING_H_
#define KVASIR_MODEL_CPU_STATE_STAGING_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/recurrent/state_site.h"
#include "model/cpu/step.h"
#include "model/kv_memory.h"
#include "model/scratch_layout.h"
#include "model/state_plan.h"
#include "model/weights.h"

namespace kvasir {

class StateStaging {
 public:
  // `parts` are all parts that this process runs. `memory` has the saved states and the sequences'
  // records. All arguments must outlive this object.
  StateStaging(std::span<const BoundPart> parts, const KvMemory& memory, CpuStep& step);
  // Takes the buffers, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);

  // One thread calls this in each step, after CpuStep::Begin and before the workers start.
  void Plan();

  // A part without a state has an empty shape. The pointers are valid after LayOut. REQUIRES: `part` is
  // an element of the constructor's `parts`, not a copy of one.
  const StateSite& SiteOf(const BoundPart& part) const {
    return sites_[static_cast<size_t>(&part - parts_.data())];
  }
  // Where the records of the step's rows begin, in all parts that are not recurrent.
  float* records() const { return records_; }

  // As in StateSite. `sequence` is an index into Batch::sequences, and `slice` a fraction of the row.
  static const float* InputAt(const StateSite& site, uint32_t sequence, uint32_t position) {
    return site.InputAt(site.sequences[sequence], position);
  }
  void Keep(int worker, const StateSite& site, uint32_t row, Slice slice);

 private:
  const std::span<const BoundPart> parts_;
  const KvMemory& memory_;
  CpuStep& step_;
  const std::vector<StateShare> shares_;
  std::vector<StateSite> sites_;  // [parts]
  StateLists lists_;
  float* records_ = nullptr;  // [rows][record_floats]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STATE_STAGING_H_
