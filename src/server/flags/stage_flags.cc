#include "server/flags/stage_flags.h"

#include <algorithm>
#include <optional>
#include <string_view>

#include "base/strings.h"
#include "cluster/stage_stream.h"
#include "io/url.h"

namespace kvasir {

StatusOr<std::vector<std::string>> StageFlags::Addresses() const {
  std::vector<std::string> all;
  if (addresses.empty()) return all;
  for (const std::string_view item : SplitList(addresses)) {
    const std::optional<ServerAddress> address = ParseServerAddress(item, kStagePort);
    if (!address.has_value()) {
      return InvalidArgument("--stages: '{}' is no address; write HOST:PORT, such as 10.0.0.2:{}",
                             item, kStagePort);
    }
    if (std::ranges::count(all, address->Text()) > 0) {
      return InvalidArgument("--stages names {} twice; name each stage once", address->Text());
    }
    all.push_back(address->Text());
  }
  return all;
}

StatusOr<std::vector<uint32_t>> StageFlags::LayerCounts() const {
  std::vector<uint32_t> counts;
  if (layers.empty()) return counts;
  if (!given()) return InvalidArgument("--stage-layers needs --stages");
  for (const std::string_view item : SplitList(layers)) {
    counts.push_back(ParseNumber<uint32_t>(item).value_or(0));
  }
  const size_t process_count = SplitList(addresses).size() + 1;
  if (counts.size() == process_count && std::ranges::count(counts, 0u) == 0) return counts;
  return InvalidArgument(
      "--stage-layers {}: write {} numbers above 0 with commas between them: the layers of this "
      "server, and then those of each stage",
      layers, process_count);
}

}  // namespace kvasir
