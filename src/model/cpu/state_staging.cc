#include "model/cpu/state_staging.h"

#include <algorithm>
#include <array>
#include <optional>
#include <type_traits>
#include <variant>

#include "base/check.h"
#include "kernels/recurrent/recurrent.h"

namespace kvasir {
namespace {

// The convolution is divided among workers in groups of so many channels.
uint32_t GroupChannels(const StateShape& shape) {
  constexpr uint32_t kWanted = 512;
  const uint32_t head = std::max(shape.heads.key_dim, kStateStep);
  return (kWanted + head - 1) / head * head;
}

// Files have the taps of a channel side by side, and the kernel wants the channels of a tap.
std::vector<float> ConvolutionByTap(const BoundPart& part, const StateShape& shape) {
  const std::span<const float> by_channel = std::visit(
      [&]<typename Kind>(const Kind&) -> std::span<const float> {
        if constexpr (Recurrent<Kind>) return part.vector(Kind::kConvolution);
        return {};
      },
      part.part.operation);
  std::vector<float> by_tap(by_channel.size());
  const size_t group = GroupChannels(shape);
  for (size_t i = 0; i < by_channel.size(); ++i) {
    const size_t channel = i / shape.taps;
    const size_t first = channel / group * group;
    const size_t count = std::min(group, shape.channels - first);
    by_tap[first * shape.taps + i % shape.taps * count + channel - first] = by_channel[i];
  }
  return by_tap;
}

uint32_t EndOf(const BatchSequence& sequence) {
  return sequence.start + static_cast<uint32_t>(sequence.tokens.size());
}

}  // namespace

StateStaging::StateStaging(std::span<const BoundPart> parts, const KvMemory& memory, CpuStep& step)
    : first_part_(parts.data()),
      memory_(memory),
      step_(step),
      first_rows_(step.limits().max_sequences),
      strips_(step.worker_count()) {
  size_t state_floats = 0;
  size_t records_floats = 0;
  for (const BoundPart& part : parts) {
    const std::optional<StateShape> shape = part.part.State();
    Place& place = places_.emplace_back();
    if (!shape.has_value()) continue;
    place = {*shape, state_floats, records_floats, ConvolutionByTap(part, *shape)};
    state_floats += shape->state_floats();
    records_floats += size_t{kUnitTokens} * shape->record_floats();
  }
  KV_CHECK_EQ(state_floats * sizeof(float), memory.layout().state.bytes);
  KV_CHECK_EQ(records_floats * sizeof(float), memory.layout().state.inputs_bytes);
}

void StateStaging::LayOut(ScratchLayout& scratch) {
  size_t floats = 0;
  for (const Place& place : places_) floats = std::max<size_t>(floats, place.shape.record_floats());
  records_ = scratch.Take<float>(step_.limits().max_rows * floats);
}

void StateStaging::LayOutWorker(int worker, ScratchLayout& scratch) {
  size_t rows = 0;
  for (const Place& place : places_) rows = std::max<size_t>(rows, place.shape.heads.key_dim);
  strips_[static_cast<size_t>(worker)] = scratch.Take<float>(rows * kMaxStripCols);
}

void StateStaging::Plan() {
  uint32_t row = 0;
  for (size_t s = 0; s < step_.batch().sequences.size(); ++s) {
    first_rows_[s] = row;
    row += static_cast<uint32_t>(step_.batch().sequences[s].tokens.size());
  }
}

float* StateStaging::StateIn(const Place& place, BlockId slot) const {
  if (slot == kNoBlock) return nullptr;
  return reinterpret_cast<float*>(memory_.state(slot)) + place.state_offset;
}

float* StateStaging::NewestRecord(const Place& place, const StateView& view,
                                  uint32_t position) const {
  float* const records = reinterpret_cast<float*>(memory_.newest_inputs(view.inputs));
  return RowOf(records + place.records_offset, position % kUnitTokens, place.shape.record_floats());
}

const float* StateStaging::InputAt(const Place& place, uint32_t sequence, uint32_t position) const {
  const BatchSequence& own = step_.batch().sequences[sequence];
  const StateView& view = own.kv.state;
  if (position >= own.start) return record(place, first_rows_[sequence] + position - own.start);
  if (position >= view.at) return NewestRecord(place, view, position);
  const StateShape& shape = place.shape;
  return RowOf(StateIn(place, view.from) + shape.history_offset(),
               shape.taps - 1 - (view.at - position), shape.channels);
}

Slice StateStaging::ConvolveRow(const Place& place, uint32_t row, Slice slice,
                                std::span<const float> bias, bool silu,
                                std::span<float> out) const {
  const CpuStep::RowPlace& at = step_.place(row);
  const uint32_t taps = place.shape.taps;
  const uint32_t group = GroupChannels(place.shape);
  const Slice channels = slice.Of(place.shape.channels, group);
  std::array<const float*, kMaxTaps> inputs{};
  const std::span<const float*> seen =
      std::span(inputs).first(taps).last(std::min(taps, at.position + 1));
  for (uint32_t back = 0; back < seen.size(); ++back) {
    inputs[taps - 1 - back] = InputAt(place, at.sequence, at.position - back) + channels.begin;
  }
  for (size_t first = channels.begin; first < channels.end; first += group) {
    const size_t count = std::min<size_t>(group, channels.end - first);
    Convolve(std::span(inputs).first(taps),
             std::span(place.weights).subspan(first * taps, count * taps),
             bias.empty() ? bias : bias.subspan(first, count), silu, out.subspan(first, count));
    for (const float*& input : seen) input += count;
  }
  return channels;
}

void StateStaging::Scan(int worker, const Place& place, const ScanRows& rows, uint32_t sequence,
                        uint32_t strip_index) {
  const StateShape& shape = place.shape;
  const StateHeads& heads = shape.heads;
  const uint32_t head = strip_index / StripsOfHead(heads);
  const uint32_t first_col = strip_index % StripsOfHead(heads) * kMaxStripCols;
  const uint32_t col = head * heads.dim + first_col;  // Among those of all heads.
  const uint32_t key = heads.key_dim * (rows.grouped ? head / (heads.count / heads.key_count)
                                                     : head % heads.key_count);
  const StateStrip strip = {strips_[static_cast<size_t>(worker)], heads.key_dim,
                            std::min(kMaxStripCols, heads.dim - first_col)};
  const size_t offset = size_t{col} * heads.key_dim;
  const size_t cells = size_t{strip.rows} * strip.cols;
  const auto updates_in = [&](float* first_record) {
    return StripUpdates{first_record + shape.keys_offset() + key,
                        first_record + shape.decays_offset() + head,
                        first_record + shape.updates_offset() + col, shape.record_floats()};
  };

  const BatchSequence& own = step_.batch().sequences[sequence];
  const StateView& view = own.kv.state;
  const float* const from = StateIn(place, view.from);
  ReplayStrip(from == nullptr ? nullptr : from + offset,
              updates_in(NewestRecord(place, view, view.at)), own.start - view.at, strip);
  if (from != nullptr) step_.moved(worker).kv_read += cells * sizeof(float);

  for (uint32_t position = own.start; position < EndOf(own);) {
    if (position % kUnitTokens == 0 && position > view.at) {
      SettleStrip(strip);
      if (float* const to = StateIn(place, view.to[(position - view.at) / kUnitTokens - 1])) {
        std::copy_n(strip.cells, cells, to + offset);
        step_.moved(worker).kv_written += cells * sizeof(float);
      }
    }
    const uint32_t tokens = std::min(EndOf(own) - position, kUnitTokens - position % kUnitTokens);
    const uint32_t row = first_rows_[sequence] + position - own.start;
    const StripInputs& all = rows.inputs;
    const size_t at = row * all.stride;
    AdvanceStrip(rows.rule, strip, updates_in(record(place, row)),
                 {all.query + at + key, all.value + at + col, all.strength + at + head, all.stride},
                 tokens, RowOf(rows.out, row, heads.width()) + col, heads.width());
    position += tokens;
  }
}

// Shares are columns of the records, so that no worker overwrites what another one still reads.
void StateStaging::Keep(int worker, const Place& place, uint32_t row, Slice slice) {
  constexpr uint32_t kMinColumns = 256;
  const StateShape& shape = place.shape;
  const uint32_t sequence = step_.place(row).sequence;
  const BatchSequence& own = step_.batch().sequences[sequence];
  const uint32_t before = (row - first_rows_[sequence]) * slice.total;
  const Slice share = {before + slice.begin, before + slice.end,
                       (EndOf(own) - own.start) * slice.total};
  const Slice columns = share.Of(shape.record_floats(), kMinColumns);
  if (columns.size() == 0) return;
  const uint32_t channels = std::clamp(shape.channels, columns.begin, columns.end) - columns.begin;
  const StateView& view = own.kv.state;
  uint32_t border = view.at;
  size_t written = 0;
  // The states come first, because they may need records that are overwritten below.
  for (const BlockId slot : view.to) {
    border += kUnitTokens;
    float* const to = StateIn(place, slot);
    for (uint32_t i = 0; to != nullptr && channels > 0 && i < shape.taps - 1; ++i) {
      std::copy_n(InputAt(place, sequence, border - (shape.taps - 1) + i) + columns.begin, channels,
                  RowOf(to + shape.history_offset(), i, shape.channels) + columns.begin);
      written += channels;
    }
  }
  for (uint32_t position = std::max(border, own.start); position < EndOf(own); ++position) {
    std::copy_n(record(place, first_rows_[sequence] + position - own.start) + columns.begin,
                columns.size(), NewestRecord(place, view, position) + columns.begin);
    written += columns.size();
  }
  step_.moved(worker).kv_written += written * sizeof(float);
}

}  // namespace kvasir
