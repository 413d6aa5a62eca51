// DnsMembers: the map of the stores that a DNS name stands for (io/dns_watch.h).
//
// Each server makes its own map. They agree, because placement depends on the stores' URLs alone. With
// SRV records these have host names, so a store that gets another IP address keeps its blocks.
// Thread: as MapSource.
#ifndef KVASIR_CLUSTER_DNS_MEMBERS_H_
#define KVASIR_CLUSTER_DNS_MEMBERS_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "cluster/cluster_map.h"
#include "cluster/map_source.h"
#include "io/dns_watch.h"

namespace kvasir {

class DnsMembers final : public MapSource {
 public:
  using Log = std::function<void(const std::string& line)>;

  // Only a wrong URL is an error. `log` gets lines on several threads.
  // REQUIRES: WithoutDnsPrefix(url) has a value.
  static StatusOr<std::unique_ptr<MapSource>> Open(std::string_view url, const MapWishes& wishes,
                                                   const Log& log);

  std::optional<StoreMap> WaitForMap(uint64_t known_epoch, TimeUs deadline) override;
  void StopWaiting() override { watch_->Stop(); }
  std::string UrlOf(const std::string& address) const override;

 private:
  DnsMembers() = default;

  std::unique_ptr<DnsWatch> watch_;
  std::string login_;  // "USER:PASSWORD@" as in the URL, or empty.
  MapWishes wishes_;
  Log log_;
  DnsWatch::Urls urls_;
  StoreMap map_;
};

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_DNS_MEMBERS_H_
