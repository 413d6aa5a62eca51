#include "gpu/kernel_trial.h"

#include <fmt/ranges.h>

#include <algorithm>
#include <bit>
#include <cmath>
#include <cstdint>
#include <iterator>
#include <vector>

namespace kvasir::gpu {

Status KernelTrial::Judge(bool is_right) {
  if (is_right) {
    trusted_.merge(launched_);
    launched_.clear();
    return OkStatus();
  }
  std::vector<std::string> suspects;
  std::ranges::set_difference(launched_, trusted_, std::back_inserter(suspects));
  if (suspects.empty()) suspects.assign(launched_.begin(), launched_.end());
  return MakeStatus(StatusCode::kFailedPrecondition,
                    "{} computes other bits than the CPU in the kernel {}, and would spoil the KV "
                    "cache; use --device cpu, or try another version of NVIDIA's driver",
                    device_.name(), fmt::join(suspects, " or "));
}

bool AreSame(std::span<const float> a, std::span<const float> b) {
  return std::ranges::equal(a, b, [](float x, float y) {
    return std::bit_cast<uint32_t>(x) == std::bit_cast<uint32_t>(y) ||
           (std::isnan(x) && std::isnan(y));
  });
}

}  // namespace kvasir::gpu
