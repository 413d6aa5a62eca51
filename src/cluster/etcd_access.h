// EtcdAccess: the addresses of the etcd servers, with login and certificates.
#ifndef KVASIR_CLUSTER_ETCD_ACCESS_H_
#define KVASIR_CLUSTER_ETCD_ACCESS_H_

#include <memory>
#include <string>
#include <string_view>

#include "base/replaceable.h"
#include "base/status.h"
#include "cluster/etcd_login.h"
#include "io/url.h"

namespace kvasir {

// Contents of PEM files. Without `ca`, the certificates that the system trusts are used.
struct EtcdPem {
  std::string ca = {};
  std::string certificate = {};
  std::string key = {};
};

struct EtcdAccess {
  Url url;                   // Its servers are members of one etcd cluster.
  Replaceable<EtcdPem> pem;  // New contents apply to new connections.
  std::shared_ptr<EtcdLogin> login = std::make_shared<EtcdLogin>();  // Copies share it.
};

// Reads etcd://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]...], or the same with etcds:// for TLS.
// Messages never contain the password.
StatusOr<EtcdAccess> ParseEtcdUrl(std::string_view text);

}  // namespace kvasir

#endif  // KVASIR_CLUSTER_ETCD_ACCESS_H_
