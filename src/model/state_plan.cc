#include "model/state_plan.h"

#include <optional>
#include <variant>

#include "base/check.h"

namespace kvasir {

std::vector<StateShare> StateSharesOf(std::span<const BoundPart> parts, const KvLayout& layout) {
  std::vector<StateShare> shares;
  size_t state_floats = 0, records_floats = 0;
  for (const BoundPart& part : parts) {
    const std::optional<StateShape> shape = part.part.State();
    StateShare& share = shares.emplace_back();
    if (!shape.has_value()) continue;
    share = {*shape, state_floats, records_floats};
    state_floats += shape->state_floats();
    records_floats += size_t{kUnitTokens} * shape->record_floats();
  }
  KV_CHECK_EQ(state_floats * sizeof(float), layout.state.bytes);
  KV_CHECK_EQ(records_floats * sizeof(float), layout.state.inputs_bytes);
  return shares;
}

std::span<const float> ConvolutionOf(const BoundPart& part) {
  const auto of_kind = [&]<typename Kind>(const Kind&) -> std::span<const float> {
    if constexpr (Recurrent<Kind>) return part.vector(Kind::kConvolution);
    return {};
  };
  return std::visit(of_kind, part.part.operation);
}

// Files have the taps of a channel side by side, and the kernels want the channels of a tap.
std::vector<float> ConvolutionByTap(const BoundPart& part) {
  const std::span<const float> by_channel = ConvolutionOf(part);
  const StateShape shape = part.part.State().value_or(StateShape{});
  std::vector<float> by_tap(by_channel.size());
  const size_t group = shape.group_channels();
  for (size_t i = 0; i < by_channel.size(); ++i) {
    const size_t channel = i / shape.taps;
    const size_t first = channel / group * group;
    const size_t count = std::min(group, shape.channels - first);
    by_tap[first * shape.taps + i % shape.taps * count + channel - first] = by_channel[i];
  }
  return by_tap;
}

StateSite StateSiteOf(const StateShare& share, const KvLayout& layout, StatePools pools,
                      StateLists lists) {
  return {.shape = share.shape,
          .sequences = lists.sequences,
          .row_sequences = lists.row_sequences,
          .borders = lists.borders,
          .states = reinterpret_cast<float*>(pools.states) + share.state_offset,
          .state_stride = layout.state_slot_bytes() / sizeof(float),
          .newest = reinterpret_cast<float*>(pools.newest) + share.records_offset,
          .newest_stride = layout.state.inputs_bytes / sizeof(float),
          .records = nullptr,
          .record_stride = 0};
}

}  // namespace kvasir
