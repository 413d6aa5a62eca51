#include "model/cpu/state_staging.h"

#include <algorithm>

#include "model/cpu/row_ops.h"
#include "model/recurrent_phases.h"

namespace kvasir {

StateStaging::StateStaging(std::span<const BoundPart> parts, const KvMemory& memory, CpuStep& step)
    : parts_(parts),
      memory_(memory),
      step_(step),
      shares_(StateSharesOf(parts, memory.layout())),
      sites_(parts.size()) {
  for (size_t i = 0; i < parts.size(); ++i) sites_[i].shape = shares_[i].shape;
}

void StateStaging::LayOut(ScratchLayout& scratch) {
  const KvLayout& layout = memory_.layout();
  if (!layout.has_states()) return;
  const StepLimits& limits = step_.limits();
  size_t floats = 0;
  for (const BoundPart& part : parts_) {
    if (!RecurrentLayout(part).roles.empty()) continue;  // Its records lie in its own rows.
    floats = std::max<size_t>(floats, SiteOf(part).shape.record_floats());
  }
  records_ = scratch.Take<float>(limits.max_rows * floats);
  lists_ = {scratch.Take<StateSequence>(limits.max_sequences),
            scratch.Take<uint32_t>(limits.max_rows),
            scratch.Take<uint32_t>(StateLists::MostBorders(limits))};
  const StatePools pools = {memory_.pool(layout.state_group()), memory_.pool(layout.inputs_pool())};
  for (size_t i = 0; i < sites_.size(); ++i) {
    sites_[i] = StateSiteOf(shares_[i], layout, pools, lists_);
    sites_[i].records = records_;
    sites_[i].record_stride = shares_[i].shape.record_floats();
  }
}

void StateStaging::Plan() {
  if (!memory_.layout().has_states()) return;
  lists_.Fill(step_.batch(), memory_.layout(), [this](uint32_t pool, BlockId id) {
    return static_cast<uint32_t>(memory_.place(pool, id));
  });
}

void StateStaging::Keep(int worker, const StateSite& site, uint32_t row, Slice slice) {
  site.Keep(CpuRowOps{step_.moved(worker)}, row, {slice.begin, slice.end}, slice.total);
}

}  // namespace kvasir
