#include "stages/step_halves.h"

#include <algorithm>

#include "model/image_rows.h"

namespace kvasir {
namespace {

bool HasLogits(const BatchSequence& sequence) {
  return sequence.logits_begin < sequence.tokens.size();
}

// The most rows, up to `wanted`, after which a step of this prompt may end. Some models need all
// rows of an image in one step, so their cut moves back to the image's beginning.
uint32_t RowsUpToCut(const BatchSequence& prompt, uint32_t wanted, const ModelConfig& config) {
  if (wanted >= prompt.tokens.size()) return static_cast<uint32_t>(prompt.tokens.size());
  const BatchImage* image = ImageAt(prompt.images, prompt.start + wanted);
  if (image == nullptr || !config.images.whole_images()) return wanted;
  return std::max(image->begin, prompt.start) - prompt.start;
}

}  // namespace

StepHalves::StepHalves(const Batch& whole, const ModelConfig& config, const KvLayout& layout) {
  std::ranges::copy_if(whole.sequences, std::back_inserter(first_.sequences), HasLogits);
  const uint32_t rows = whole.row_count();
  const uint32_t half = rows < kMinRows ? rows : rows / 2;
  uint32_t room = half - std::min(half, first_.row_count());
  for (const BatchSequence& prompt : whole.sequences) {
    if (HasLogits(prompt)) continue;
    const uint32_t first_rows = RowsUpToCut(prompt, room, config);
    if (first_rows == prompt.tokens.size()) {
      first_.sequences.push_back(prompt);
      room -= first_rows;
      continue;
    }
    if (first_rows == 0) {
      second_.sequences.push_back(prompt);
    } else {
      AddInTwo(prompt, first_rows, layout);
    }
    room = 0;
  }
}

void StepHalves::AddInTwo(const BatchSequence& prompt, uint32_t first_rows,
                          const KvLayout& layout) {
  BatchSequence& head = first_.sequences.emplace_back(prompt);
  head.tokens = prompt.tokens.first(first_rows);
  head.logits_begin = first_rows;
  BatchSequence& tail = second_.sequences.emplace_back(prompt);
  tail.tokens = prompt.tokens.subspan(first_rows);
  tail.start += first_rows;
  tail.logits_begin -= first_rows;
  // If the first half ends with a full unit of 16 keys, the second half has to quantize that unit.
  tail.kv.newest_keys_complete = layout.staged() && tail.start % kUnitTokens == 0;
  if (!layout.has_states()) return;

  // A step writes a recurrent state at every border of 16 tokens that it crosses (StateView), and
  // each half takes the borders that it crosses itself. For example, a step over the positions
  // [40, 80) begins with the state at 32, and writes the states at 48 and 64. If it is cut at 52:
  //
  //   first half   [40, 52)   begins with the state at 32, and writes the one at 48
  //   second half  [52, 80)   begins with the state at 48, and writes the one at 64
  //
  // A half crosses a border only if it has a token after it, hence the - 1. After a cut at 48, the
  // second half would begin with the state at 32, and write both.
  const StateView& state = prompt.kv.state;
  const uint32_t border_count = (tail.start - 1 - state.at) / kUnitTokens;
  first_slots_.assign(state.to.begin(), state.to.begin() + border_count);
  // The second half needs the first half's last state, even if the whole step did not want it kept.
  // That state then borrows the slot of the step's last state, which the second half overwrites.
  if (border_count > 0 && first_slots_.back() == kNoBlock) first_slots_.back() = state.to.back();
  head.kv.state.to = first_slots_;
  tail.kv.state.at += border_count * kUnitTokens;
  if (border_count > 0) tail.kv.state.from = first_slots_.back();
  tail.kv.state.to = state.to.subspan(border_count);
}

}  // namespace kvasir
