// The row programs (kernels/rows/row_program.h) of the recurrent kinds of parts. Their files in
// model/layers have the formulas, and model/recurrent_phases.h has the order of the programs.
#ifndef KVASIR_KERNELS_RECURRENT_ROW_PROGRAMS_H_
#define KVASIR_KERNELS_RECURRENT_ROW_PROGRAMS_H_

#include <cstddef>
#include <cstdint>

#include "kernels/recurrent/state_site.h"
#include "kernels/rows/row_program.h"

namespace kvasir {

// The values of a part's rows. Each pointer is that of the first row, and rows lie as far apart as
// their records.
struct RecurrentRows {
  StateSite site;
  const float* tap_weights;  // [groups of channels][taps][channels of a group]
  float* gates;
  float* convolved;
  float* results;  // [rows][width], without gaps.

  KVASIR_SHARED uint32_t width() const { return site.shape.result_width(); }
  KVASIR_SHARED float* In(float* first, uint32_t row) const {
    return first + row * site.record_stride;
  }
  KVASIR_SHARED float* result(uint32_t row) const { return results + size_t{row} * width(); }

  // `bias` and `out` have all channels, and `bias` may be null. REQUIRES: whole groups of channels.
  template <typename Ops>
  KVASIR_SHARED void Convolve(const Ops& ops, uint32_t row, ColumnRange channels, const float* bias,
                              bool silu, float* out) const {
    const StateSequence& own = site.SequenceOf(row);
    const uint32_t next = own.start + row - own.first_row + 1, taps = site.shape.taps;
    const uint32_t group = site.shape.group_channels();
    for (uint32_t first = channels.begin; first < channels.end; first += group) {
      const auto input_of = [&](uint32_t tap) {
        return next + tap < taps ? nullptr : site.InputAt(own, next + tap - taps) + first;
      };
      ops.Convolve(input_of, taps, tap_weights + size_t{first} * taps,
                   bias == nullptr ? nullptr : bias + first, silu, out + first,
                   channels.Within(first, first + group).size());
    }
  }

  // Copies those of the convolved `channels` that are keys to the record. The keys begin at `first_key`.
  template <typename Ops>
  KVASIR_SHARED void RecordKeys(const Ops& ops, uint32_t row, ColumnRange channels,
                                uint32_t first_key) const {
    const ColumnRange keys = channels.Within(first_key, first_key + site.shape.heads.key_width());
    ops.Copy(site.record(row) + site.shape.keys_offset() + (keys.begin - first_key),
             In(convolved, row) + keys.begin, keys.size());
  }
};

// The time step (dt) of each head, from which its decay follows.
struct HeadSteps {
  float* steps;
  const float* bias;
  const float* rates;

  template <typename Ops>
  KVASIR_SHARED void RecordDecays(const Ops& ops, const RecurrentRows& rows, uint32_t row) const {
    const StateShape& shape = rows.site.shape;
    ops.Decays(rows.In(steps, row), bias, rates, rows.site.record(row) + shape.decays_offset(),
               shape.heads.count);
  }
};

// The first program of a part goes over the channels of its convolution.
struct OverChannels {
  RecurrentRows rows;

  KVASIR_SHARED uint32_t columns() const { return rows.site.shape.channels; }
  KVASIR_SHARED uint32_t column_step() const { return rows.site.shape.group_channels(); }
};

// The last one goes over its results, in groups that share a norm. It also keeps the records.
struct OverResults {
  RecurrentRows rows;
  NormedGroups norm;

  KVASIR_SHARED uint32_t columns() const { return rows.width(); }
  KVASIR_SHARED uint32_t column_step() const { return norm.width; }
};

struct ConvolveDelta : OverChannels {
  static constexpr const char* kName = "convolve_delta";
  HeadSteps steps;
  float* strengths;  // How strongly a token writes: the paper's beta.
  float* both;       // With `run`, so many strengths and steps take turns here.
  uint32_t run;
  float length_epsilon;

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange channels) const {
    const StateHeads& heads = rows.site.shape.heads;
    float* const convolved = rows.In(rows.convolved, row);
    rows.Convolve(ops, row, channels, /*bias=*/nullptr, /*silu=*/true, convolved);
    const ColumnRange queries = channels.Within(0, heads.key_width());
    const ColumnRange keys = channels.Within(heads.key_width(), 2 * heads.key_width());
    const float query_length = 1.0f / __builtin_sqrtf(static_cast<float>(heads.key_dim));
    ops.ScaleToLengths(convolved + queries.begin, queries.size(), heads.key_dim, query_length,
                       length_epsilon);
    ops.ScaleToLengths(convolved + keys.begin, keys.size(), heads.key_dim, 1.0f, length_epsilon);
    rows.RecordKeys(ops, row, channels, heads.key_width());
    if (channels.end < columns()) return;  // The last range has the numbers of all heads.
    if (run != 0)
      ops.Deal(rows.In(strengths, row), rows.In(steps.steps, row), rows.In(both, row), run,
               heads.count);
    ops.Strengths(rows.In(strengths, row), heads.count);
    steps.RecordDecays(ops, rows, row);
  }
};

struct FinishDelta : OverResults {
  static constexpr const char* kName = "finish_delta";
  bool sigmoid_gate;

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    rows.site.Keep(ops, row, own, columns());
    float* const result = rows.result(row) + own.begin;
    const float* const gates = rows.In(rows.gates, row) + own.begin;
    ops.RmsNorms(result, own.size(), norm);
    sigmoid_gate ? ops.SigmoidGate(result, gates, own.size())
                 : ops.SiluGate(result, gates, own.size());
  }
};

struct ConvolveMamba : OverChannels {
  static constexpr const char* kName = "convolve_mamba";
  HeadSteps steps;
  const float* bias;

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange channels) const {
    rows.Convolve(ops, row, channels, bias, /*silu=*/true, rows.In(rows.convolved, row));
    rows.RecordKeys(ops, row, channels, rows.width());
    if (channels.end == columns()) steps.RecordDecays(ops, rows, row);
  }
};

struct FinishMamba : OverResults {
  static constexpr const char* kName = "finish_mamba";
  const float* skips;

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    rows.site.Keep(ops, row, own, columns());
    const uint32_t dim = rows.site.shape.heads.dim;
    float* const result = rows.result(row) + own.begin;
    float* const values = rows.In(rows.convolved, row) + own.begin;
    ops.ScaleGroups(values, own.size(), dim, skips + own.begin / dim);
    ops.Add(result, values, own.size());
    ops.SiluGate(result, rows.In(rows.gates, row) + own.begin, own.size());
    ops.RmsNorms(result, own.size(),
                 {norm.width, norm.weights + own.begin, norm.width, norm.epsilon});
  }
};

// The convolution reads the inputs of other rows, so they get their gate before it.
struct GateShort : OverChannels {
  static constexpr const char* kName = "gate_short";
  float* gates;

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    ops.MultiplyBy(rows.site.record(row) + own.begin, rows.In(gates, row) + own.begin, own.size());
  }
};

struct ConvolveShort : OverChannels {
  static constexpr const char* kName = "convolve_short";

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange channels) const {
    rows.Convolve(ops, row, channels, /*bias=*/nullptr, /*silu=*/false, rows.result(row));
  }
};

struct FinishShort : OverResults {
  static constexpr const char* kName = "finish_short";

  template <typename Ops>
  KVASIR_SHARED void Run(const Ops& ops, uint32_t row, ColumnRange own) const {
    rows.site.Keep(ops, row, own, columns());
    ops.MultiplyBy(rows.result(row) + own.begin, rows.In(rows.gates, row) + own.begin, own.size());
  }
};

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_ROW_PROGRAMS_H_
