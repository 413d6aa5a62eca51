#include "cluster/etcd_access.h"

#include <cstdint>

namespace kvasir {

StatusOr<EtcdAccess> ParseEtcdUrl(std::string_view text) {
  constexpr uint16_t kEtcdPort = 2379;
  const std::string_view scheme = SchemeOf(text);
  if (scheme != "etcd" && scheme != "etcds") {
    return InvalidArgument("the address must begin with etcd://, or with etcds:// for TLS");
  }
  EtcdAccess access;
  KV_ASSIGN_OR_RETURN(access.url, ParseServiceUrl(text, kEtcdPort));
  access.url.tls = scheme == "etcds";
  if (access.url.user.empty() && !access.url.password.empty()) {
    return InvalidArgument("the login must have the form {}://USER:PASSWORD@HOST", scheme);
  }
  if (access.url.path != "/") {
    return InvalidArgument("the address of etcd has no path; leave it out");
  }
  return access;
}

}  // namespace kvasir
