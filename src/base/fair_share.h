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
#include <map>

namespace kvasir {

class FairShare {
 public:
  // For a new request of this client.
  FairShare(uint32_t tenant, uint64_t client)
      : tenant_(tenant), client_(client), tenants_{{tenant, 0}}, clients_{{client, 0}} {}

  // Counts the places of an accepted request.
  void Add(uint32_t tenant, uint64_t client, size_t places) {
    tenants_[tenant] += places;
    if (tenant == tenant_) clients_[client] += places;
  }

  // False if the client is alone. Requests in `further_places` do not count as overfilling.
  bool IsBelowShareOf(size_t all_places, size_t further_places = 0) const {
    const size_t share_count = tenants_.size() * clients_.size();
    return share_count > 1 && clients_.at(client_) * share_count < all_places &&
           tenants_.at(tenant_) <
               all_places + further_places + std::max<size_t>(1, all_places / tenants_.size());
  }

  // Whether the client would get one more of `all_places` if those with more gave up their surplus
  // (max-min fairness). So it is false if many equal clients fill the places.
  bool IsOwedPlaceOf(size_t all_places) const {
    const size_t own = clients_.at(client_) + 1;
    const size_t of_tenant = own + SumOfOthers(clients_, client_, own);
    return of_tenant + SumOfOthers(tenants_, tenant_, of_tenant) <= all_places;
  }

 private:
  // The places of all but `own`, of which each counts with at most `most`.
  template <typename Id>
  static size_t SumOfOthers(const std::map<Id, size_t>& places, Id own, size_t most) {
    size_t sum = 0;
    for (const auto& [id, count] : places) sum += id == own ? 0 : std::min(count, most);
    return sum;
  }

  const uint32_t tenant_;
  const uint64_t client_;
  std::map<uint32_t, size_t> tenants_;  // With their places.
  std::map<uint64_t, size_t> clients_;  // Likewise; those of tenant_.
};

}  // namespace kvasir

#endif  // KVASIR_BASE_FAIR_SHARE_H_
