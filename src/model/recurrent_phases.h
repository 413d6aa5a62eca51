// The phases of the recurrent kinds of parts, for both devices. Each has ended for all rows before
// the next one begins. A `Device` computes one part, and has these methods:
//
//   Project(layout)               multiplies the part's input with layout.roles; returns the RecurrentRows
//   vector(role)                  the address of one of the part's vectors; null if it has none
//   ForRows(program)              runs a row program (kernels/recurrent/row_programs.h)
//   Scan(scan)                    calls ScanStrip for all strips of all sequences
//   FinishAndAdd(program, role)   runs the last program, and multiplies its results with that matrix
#ifndef KVASIR_MODEL_RECURRENT_PHASES_H_
#define KVASIR_MODEL_RECURRENT_PHASES_H_

#include <array>
#include <cstdint>
#include <span>
#include <variant>

#include "kernels/recurrent/row_programs.h"
#include "model/weights.h"

namespace kvasir {

// The matrices that multiply a part's input. The gates come first, and the convolution's input last.
template <typename Kind>
inline constexpr std::array<uint32_t, 0> kInputRoles = {};
template <>
inline constexpr std::array<uint32_t, 5> kInputRoles<DeltaRule> = {
    DeltaRule::kGate, DeltaRule::kStrengthAndStep, DeltaRule::kStrength, DeltaRule::kStep,
    DeltaRule::kQkv};
template <>
inline constexpr std::array<uint32_t, 3> kInputRoles<Mamba2> = {Mamba2::kGate, Mamba2::kStep,
                                                                Mamba2::kInput};
template <>
inline constexpr std::array<uint32_t, 3> kInputRoles<ShortConvolution> = {
    ShortConvolution::kGateAfter, ShortConvolution::kGateBefore, ShortConvolution::kInput};

// The floats of one row: those products in whole panels, of which the last one begins the row's
// record. Then follow the convolution's result, and room for two numbers of each head.
struct RecurrentLayout {
  // `roles` is empty for the other kinds of parts.
  explicit RecurrentLayout(const BoundPart& part) {
    std::visit([&]<typename Kind>(const Kind&) { roles = kInputRoles<Kind>; }, part.part.operation);
    if (roles.empty()) return;
    for (const uint32_t role : roles) {
      offsets[role] = record = stride;
      stride += part.matrix(role).panel_count() * kPanelRows;
    }
    const StateShape shape = *part.part.State();
    convolved = record + shape.record_floats();
    spare = convolved + (shape.heads.count == 0 ? 0 : shape.channels);
    stride = spare + 2 * shape.heads.padded_count();
  }

  // The rows begin at `first`, and their results go to `results`.
  RecurrentRows RowsAt(float* first, StateSite site, const float* tap_weights,
                       float* results) const {
    site.records = first + record;
    site.record_stride = stride;
    return {site, tap_weights, first, first + convolved, results};
  }

  std::span<const uint32_t> roles;
  std::array<uint32_t, kRoleCount> offsets = {};
  uint32_t record = 0, convolved = 0, spare = 0, stride = 0;
};

template <typename Device>
void RunPhases(Device& device, const DeltaRule& rule, const RecurrentLayout& layout,
               float norm_eps) {
  const RecurrentRows rows = device.Project(layout);
  const StateHeads& heads = rule.heads;
  const bool has_one_matrix = rule.strength_run() != 0;
  float* const strengths =
      rows.gates + (has_one_matrix ? layout.spare : layout.offsets[DeltaRule::kStrength]);
  float* const steps = strengths + heads.padded_count();
  device.ForRows(
      ConvolveDelta{{rows},
                    {steps, device.vector(DeltaRule::kStepBias), device.vector(DeltaRule::kRate)},
                    strengths,
                    rows.gates + layout.offsets[DeltaRule::kStrengthAndStep],
                    rule.strength_run(),
                    DeltaRule::kLengthEps});
  const StripInputs inputs = {.query = rows.convolved,
                              .value = rows.convolved + size_t{2} * heads.key_width(),
                              .strength = strengths,
                              .stride = layout.stride};
  device.Scan({rows.site, UpdateRule::kDelta, rule.grouped, inputs, rows.results});
  const NormedGroups norm = {heads.dim, device.vector(DeltaRule::kHeadNorm), 0, norm_eps};
  device.FinishAndAdd(FinishDelta{{rows, norm}, rule.sigmoid_gate}, DeltaRule::kOutput);
}

template <typename Device>
void RunPhases(Device& device, const Mamba2& mamba, const RecurrentLayout& layout, float norm_eps) {
  const RecurrentRows rows = device.Project(layout);
  const StateHeads& heads = mamba.heads;
  float* const steps = rows.gates + layout.offsets[Mamba2::kStep];
  device.ForRows(
      ConvolveMamba{{rows},
                    {steps, device.vector(Mamba2::kStepBias), device.vector(Mamba2::kRate)},
                    device.vector(Mamba2::kConvolutionBias)});
  const StripInputs inputs = {.query = rows.convolved + heads.width() + heads.key_width(),
                              .value = rows.convolved,
                              .strength = steps,
                              .stride = layout.stride};
  device.Scan({rows.site, UpdateRule::kAdd, /*grouped=*/true, inputs, rows.results});
  const uint32_t group = mamba.group_width();
  const NormedGroups norm = {group, device.vector(Mamba2::kGroupNorm), group, norm_eps};
  device.FinishAndAdd(FinishMamba{{rows, norm}, device.vector(Mamba2::kSkip)}, Mamba2::kOutput);
}

template <typename Device>
void RunPhases(Device& device, const ShortConvolution& /*kind*/, const RecurrentLayout& layout,
               float /*norm_eps*/) {
  const RecurrentRows rows = device.Project(layout);
  device.ForRows(GateShort{{rows}, rows.gates + layout.offsets[ShortConvolution::kGateBefore]});
  device.ForRows(ConvolveShort{{rows}});
  device.FinishAndAdd(FinishShort{{rows, /*norm=*/{1, nullptr, 0, 0}}}, ShortConvolution::kOutput);
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_RECURRENT_PHASES_H_
