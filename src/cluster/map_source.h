// MapSource: where a server learns which stores form the distributed cache: from etcd
// (cluster/membership.h) or from DNS (cluster/dns_members.h).
// Thread: one at a time, but any thread may call StopWaiting.
#ifndef KVASIR_CLUSTER_MAP_SOURCE_H_
#define KVASIR_CLUSTER_MAP_SOURCE_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/clock.h"
#include "store/placement.h"

namespace kvasir {

class MapSource {
 public:
  virtual ~MapSource() = default;

  // Waits for a map that is newer than `known_epoch` (0: any), and returns it. Returns nothing when
  // `deadline` has passed or after StopWaiting.
  virtual std::optional<StoreMap> WaitForMap(uint64_t known_epoch, TimeUs deadline) = 0;
  // Ends WaitForMap, also when it is called later.
  virtual void StopWaiting() = 0;
  // Why the map may be out of date; empty if it is not.
  virtual std::string problem() const { return ""; }

  // The URL by which the store of an address in the map is opened. Unlike that, it may have a login.
  virtual std::string UrlOf(const std::string& address) const { return address; }
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_MAP_SOURCE_H_
