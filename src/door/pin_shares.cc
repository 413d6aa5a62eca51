#include "door/pin_shares.h"

namespace kvasir {

std::map<uint32_t, KvPinTerms> DividePinRoom(const GroupByAccount& groups) {
  std::map<uint32_t, uint32_t> member_counts;
  for (const auto& [account, group] : groups) {
    if (group.has_value()) ++member_counts[*group];
  }
  const auto owner_count = static_cast<uint32_t>(groups.size() + member_counts.size());
  std::map<uint32_t, KvPinTerms> shares;
  for (const auto& [account, group] : groups) {
    KvPinTerms share = {.owner = group.value_or(account), .owner_count = owner_count};
    if (group.has_value()) share.share_count += member_counts[*group];
    shares[account] = share;
  }
  return shares;
}

}  // namespace kvasir
