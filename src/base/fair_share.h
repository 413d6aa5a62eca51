// FairShare: whether a request may join a queue that others have filled.
//
// The tenants with requests have equal shares of the places, and so have the clients of one tenant. A
// client below its share is admitted even if that overfills the queue. The alternative is to take a
// place back, but its request may have begun a reply. Those above their share are refused until the
// queue has room again. A tenant can invent clients, so together they overfill the queue by at most
// the tenant's share.
// Thread: one.
#ifndef KVASIR_BASE_FAIR_SHARE_H_
#define KVASIR_BASE_FAIR_SHARE_H_

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <set>

namespace kvasir {

class FairShare {
 public:
  // For a new request of this client.
  FairShare(uint32_t tenant, uint64_t client)
      : tenant_(tenant), client_(client), tenants_{tenant}, clients_{client} {}

  // Counts the places of an accepted request.
  void Add(uint32_t tenant, uint64_t client, size_t places) {
    tenants_.insert(tenant);
    if (tenant != tenant_) return;
    clients_.insert(client);
    tenant_places_ += places;
    if (client == client_) own_places_ += places;
  }

  // False if the client is alone. Requests in `further_places` do not count as overfilling.
  bool IsBelowShareOf(size_t all_places, size_t further_places = 0) const {
    const size_t share_count = tenants_.size() * clients_.size();
    return share_count > 1 && own_places_ * share_count < all_places &&
           tenant_places_ <
               all_places + further_places + std::max<size_t>(1, all_places / tenants_.size());
  }

 private:
  const uint32_t tenant_;
  const uint64_t client_;
  std::set<uint32_t> tenants_;
  std::set<uint64_t> clients_;  // Those of tenant_.
  size_t tenant_places_ = 0;
  size_t own_places_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_FAIR_SHARE_H_
