// EtcdFlags: the options of commands that find each other through etcd.
#ifndef KVASIR_SERVER_FLAGS_ETCD_FLAGS_H_
#define KVASIR_SERVER_FLAGS_ETCD_FLAGS_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "base/status.h"
#include "cluster/cluster_seat.h"
#include "cluster/etcd_access.h"
#include "io/file_watch.h"

namespace kvasir {

struct EtcdFlags {
  std::optional<std::string> url;
  std::optional<std::string> ca_file;
  std::optional<std::string> certificate_file;
  std::optional<std::string> key_file;
  uint32_t control_port = 0;
  std::optional<std::string> advertise;
  Replaceable<EtcdPem> pem;                           // Shared by all results of Access.
  Replaceable<std::shared_ptr<EtcdLogin>> url_login;  // Shared by those for `url`.

  // Reads the URL and the files. An error names the option, `url_option` for the URL.
  StatusOr<EtcdAccess> Access(const std::string& etcd_url, const char* url_option) const;
  // Keeps the results of Access up to date. This object must outlive `files`.
  void Watch(FileWatch& files) const;

  // The host by which others reach this machine, with the brackets of an IPv6 address. kInvalidArgument:
  // it listens on all addresses, and --advertise is missing.
  StatusOr<std::string> AdvertisedHost(const std::string& listen_host,
                                       const char* listen_option) const;

  // Enters a storage node that listens on this host and port into the cluster. nullptr: there is no
  // --etcd.
  StatusOr<std::unique_ptr<ClusterSeat>> TakeSeat(const std::string& listen_host, uint16_t port,
                                                  const ClusterSeat::Share& share,
                                                  const ControlLogin& login,
                                                  const StoreMap& saved_map) const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_ETCD_FLAGS_H_
