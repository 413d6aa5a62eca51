// StateSite: where one part's states and records lie during a step, and how they are staged. The CPU
// and the GPU both compile this file (kernels/rows/row_program.h says how).
//
// A state is saved only at block borders, every 16 tokens. For each token since the last border, the
// sequence keeps a record: the values that are needed to apply that token to the state again. The
// rows of the step get their records in scratch memory.
//
// A scan takes one strip, which is up to 32 columns of a matrix. It rebuilds the strip from the saved
// state and the older records, and then advances it through the step's rows. So a row's result follows
// from the tokens alone, however they were cut into steps, and a rejected draft token needs no rollback.
//
// A part first writes its inputs to the records. Then follow its convolution, ScanStrip and Keep, each
// after the one before has ended for all rows.
#ifndef KVASIR_KERNELS_RECURRENT_STATE_SITE_H_
#define KVASIR_KERNELS_RECURRENT_STATE_SITE_H_

#include <cstddef>
#include <cstdint>

#include "kernels/attention/kv_type.h"
#include "kernels/recurrent/state_shape.h"
#include "kernels/recurrent/strip.h"
#include "kernels/rows/row_program.h"

namespace kvasir {

inline constexpr uint32_t kNoStatePlace = UINT32_MAX;

// A sequence of the step, with its StateView (kv/kv_view.h). Slots have become places in memory.
struct StateSequence {
  uint32_t first_row;
  uint32_t start, end;  // Positions.
  uint32_t at;
  uint32_t from;
  uint32_t first_border;  // StateSite::borders has its `to` from here on.
  uint32_t inputs;
};

struct StateSite {
  StateShape shape;
  const StateSequence* sequences;
  const uint32_t* row_sequences;  // [rows] Indices into `sequences`.
  const uint32_t* borders;
  // Each points to the part's share of the first element. Strides are in floats.
  float* states;
  size_t state_stride;
  float* newest;  // The records that sequences keep.
  size_t newest_stride;
  float* records;  // Those of the step's rows. The convolution's input is at the beginning of each.
  size_t record_stride;

  KVASIR_SHARED const StateSequence& SequenceOf(uint32_t row) const {
    return sequences[row_sequences[row]];
  }
  KVASIR_SHARED float* record(uint32_t row) const { return records + row * record_stride; }
  KVASIR_SHARED float* StateIn(uint32_t place) const {
    return place == kNoStatePlace ? nullptr : states + place * state_stride;
  }
  // Where the state at a border is saved; null if it is not wanted.
  KVASIR_SHARED float* StateAt(const StateSequence& own, uint32_t border) const {
    return StateIn(borders[own.first_border + (border - own.at) / kUnitTokens - 1]);
  }
  // The record that the sequence keeps for `position`, which is after its last border.
  KVASIR_SHARED float* NewestRecord(const StateSequence& own, uint32_t position) const {
    return newest + own.inputs * newest_stride +
           size_t{position % kUnitTokens} * shape.record_floats();
  }

  // The convolution's input at `position`, from the step's records, the sequence's records or its saved
  // state. REQUIRES: it is at most taps - 1 before the state's border.
  KVASIR_SHARED const float* InputAt(const StateSequence& own, uint32_t position) const {
    if (position >= own.start) return record(own.first_row + position - own.start);
    if (position >= own.at) return NewestRecord(own, position);
    return StateIn(own.from) + shape.history_offset() +
           size_t{shape.taps - 1 - (own.at - position)} * shape.channels;
  }

  // Saves what later steps need beside the matrices: the convolution's inputs in the states at the
  // borders, and the records since the last border. The copying is spread evenly over the sequence's
  // rows, so each must call this for all `parts` of `total`. Shares are columns of the records, so
  // that no caller overwrites what another one still reads.
  template <typename Ops>
  KVASIR_SHARED void Keep(const Ops& ops, uint32_t row, ColumnRange parts, uint32_t total) const {
    constexpr uint32_t kMinColumns = 256;
    const StateSequence& own = SequenceOf(row);
    const uint32_t floats = shape.record_floats(), steps = (floats + kMinColumns - 1) / kMinColumns;
    const auto column = [&](uint32_t part) {
      const uint64_t step = (uint64_t{row - own.first_row} * total + part) * steps /
                            (uint64_t{own.end - own.start} * total);
      return static_cast<uint32_t>(step) * kMinColumns;
    };
    const ColumnRange columns =
        ColumnRange{column(parts.begin), column(parts.end)}.Within(0, floats);
    if (columns.size() == 0) return;
    const uint32_t channels = columns.Within(0, shape.channels).size();
    uint32_t border = own.at;
    // The states come first, because they may need records that are overwritten below.
    while (border + kUnitTokens < own.end) {
      border += kUnitTokens;
      float* const to = StateAt(own, border);
      for (uint32_t i = 0; to != nullptr && channels > 0 && i < shape.taps - 1; ++i) {
        ops.Save(to + shape.history_offset() + size_t{i} * shape.channels + columns.begin,
                 InputAt(own, border - (shape.taps - 1) + i) + columns.begin, channels);
      }
    }
    for (uint32_t position = border > own.start ? border : own.start; position < own.end;
         ++position) {
      ops.Save(NewestRecord(own, position) + columns.begin,
               record(own.first_row + position - own.start) + columns.begin, columns.size());
    }
  }
};

// Advances the matrices of a part. REQUIRES: the rows' records have their keys and decays.
struct StateScan {
  StateSite site;
  UpdateRule rule;
  // If heads share keys: whether neighbouring heads do. Otherwise head i has key i % key_count.
  bool grouped;
  StripInputs inputs;  // The queries, values and strengths of all heads, in the step's first row.
  float* out;          // [rows][heads.width()]

  KVASIR_SHARED uint32_t strips_of_head() const {
    return (site.shape.heads.dim + kMaxStripCols - 1) / kMaxStripCols;
  }
  KVASIR_SHARED uint32_t strip_count() const { return site.shape.heads.count * strips_of_head(); }

  // Takes a strip through the rows of a sequence, writes its columns of `out`, and saves it at the
  // borders. `strip` holds the cells. Its methods are those of recurrent.h, and Save(to).
  template <typename Strip>
  KVASIR_SHARED void ScanStrip(Strip& strip, const StateSequence& own, uint32_t index) const {
    const StateShape& shape = site.shape;
    const StateHeads& heads = shape.heads;
    const uint32_t head = index / strips_of_head(),
                   first_col = index % strips_of_head() * kMaxStripCols;
    const uint32_t col = head * heads.dim + first_col;  // Among those of all heads.
    const uint32_t key =
        heads.key_dim * (grouped ? head / (heads.count / heads.key_count) : head % heads.key_count);
    const size_t offset = size_t{col} * heads.key_dim;
    const auto updates_in = [&](float* record, size_t stride) {
      return StripUpdates{record + shape.keys_offset() + key, record + shape.decays_offset() + head,
                          record + shape.updates_offset() + col, stride};
    };

    const float* const from = site.StateIn(own.from);
    strip.Resize(heads.key_dim, heads.dim - first_col < kMaxStripCols ? kStateStep : kMaxStripCols);
    strip.Replay(from == nullptr ? nullptr : from + offset,
                 updates_in(site.NewestRecord(own, own.at), shape.record_floats()),
                 own.start - own.at);
    for (uint32_t position = own.start; position < own.end;) {
      if (position % kUnitTokens == 0 && position > own.at) {
        strip.Settle();
        if (float* const to = site.StateAt(own, position)) strip.Save(to + offset);
      }
      const uint32_t border = (position / kUnitTokens + 1) * kUnitTokens;
      const uint32_t tokens = (own.end < border ? own.end : border) - position;
      const uint32_t row = own.first_row + position - own.start;
      const size_t at = row * inputs.stride;
      strip.Advance(rule, updates_in(site.record(row), site.record_stride),
                    {inputs.query + at + key, inputs.value + at + col, inputs.strength + at + head,
                     inputs.stride},
                    tokens, out + size_t{row} * heads.width() + col, heads.width());
      position += tokens;
    }
  }
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_STATE_SITE_H_
