#include "cluster/dns_members.h"

#include <utility>
#include <vector>

#include "base/counted.h"
#include "io/url.h"

namespace kvasir {
namespace {

size_t BehindScheme(std::string_view url) { return SchemeOf(url).size() + sizeof("://") - 1; }

}  // namespace

StatusOr<std::unique_ptr<MapSource>> DnsMembers::Open(std::string_view url, const MapWishes& wishes,
                                                      const Log& log) {
  const std::string_view scheme = SchemeOf(WithoutDnsPrefix(url).value_or(""));
  if (scheme != "node" && scheme != "redis" && scheme != "rediss") {
    return InvalidArgument(
        "node://, redis:// or rediss:// must follow dns+ or dnssrv+; a Redis cluster names its "
        "members itself, so it needs neither");
  }
  std::unique_ptr<DnsMembers> members(new DnsMembers);
  KV_ASSIGN_OR_RETURN(members->watch_, DnsWatch::Open(url, {.keeps_host_names = true, .log = log}));
  members->login_ = url.substr(BehindScheme(url), url.size() - WithoutLogin(url).size());
  members->wishes_ = wishes;
  members->log_ = log;
  return std::unique_ptr<MapSource>(std::move(members));
}

std::optional<StoreMap> DnsMembers::WaitForMap(uint64_t known_epoch, TimeUs deadline) {
  while (map_.epoch <= known_epoch) {
    std::optional<DnsWatch::Urls> urls = watch_->WaitForChange(urls_, deadline);
    if (!urls.has_value()) return std::nullopt;
    urls_ = *std::move(urls);
    std::vector<ClusterNode> nodes;
    for (const std::string& url : urls_) nodes.emplace_back().address = url;
    map_ = NextMap(map_, nodes, wishes_);
    log_(fmt::format("DNS names {}", Counted(nodes.size(), "store")));
  }
  return map_;
}

std::string DnsMembers::UrlOf(const std::string& address) const {
  return std::string(address).insert(BehindScheme(address), login_);
}

}  // namespace kvasir
