#include "cluster/derived_weight.h"

#include <algorithm>
#include <bit>
#include <charconv>

#include "io/kept_files.h"
#include "io/text_file.h"
#include "io/whole_file.h"

namespace kvasir {
namespace {

constexpr uint64_t kStepsInDoubling = 8;

}  // namespace

uint32_t DerivedWeight(uint64_t capacity_bytes) {
  const uint64_t mib = std::clamp<uint64_t>(capacity_bytes >> 20, 1, uint64_t{1} << 31);
  const uint64_t step = std::max<uint64_t>(1, std::bit_floor(mib) / kStepsInDoubling);
  return static_cast<uint32_t>((mib + step / 2) / step * step);
}

uint64_t ReadFirstQuota(const std::string& directory) {
  const std::string text = ReadText(directory + "/" + kept_files::kFirstQuota).value_or("");
  uint64_t bytes = 0;
  const char* const end = std::from_chars(text.data(), text.data() + text.size(), bytes).ptr;
  return *end == '\n' || *end == '\0' ? bytes : 0;
}

Status SaveFirstQuota(const std::string& directory, uint64_t bytes) {
  return WriteWholeFile(directory + "/" + kept_files::kFirstQuota, fmt::format("{}\n", bytes),
                        0600);
}

}  // namespace kvasir
