// StoreLoginFlags: the options for the password, TLS and RDMA between stores and their clients.
#ifndef KVASIR_SERVER_FLAGS_STORE_LOGIN_FLAGS_H_
#define KVASIR_SERVER_FLAGS_STORE_LOGIN_FLAGS_H_

#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "cluster/cluster_seat.h"
#include "cluster/control.h"
#include "io/file_watch.h"
#include "store/node/node_session.h"
#include "store/remote_store.h"

namespace kvasir {

struct StoreLoginFlags {
  std::optional<std::string> password_text;
  std::optional<std::string> password_file;
  bool uses_tls = false;
  std::string ca_file;
  std::string peer_ca_file;
  std::string certificate_file;
  std::string key_file;
  std::string client_certificate_file;
  std::string client_key_file;
  std::string rdma_device;

  // What the files had when they were last right.
  Replaceable<std::vector<std::string>> current_passwords;
  Replaceable<std::optional<TlsContext>> certificates;
  Replaceable<std::optional<TlsContext>> peer_authorities;

  bool has_password() const { return password_text.has_value() || password_file.has_value(); }

  // For a client of the stores in `urls`. Errors of all three name the option.
  StatusOr<StoreAccess> Access(std::string_view urls) const;
  StatusOr<NodeDoor> Door() const;
  // How a node reaches the others of its cluster. REQUIRES: Door has succeeded.
  StatusOr<StoreAccess> PeerAccess() const;
  // For either side of the control port.
  StatusOr<ControlLogin> Control() const;

  // These keep the results of Access and of Door up to date. This object must outlive `files`.
  void WatchClient(FileWatch& files) const;
  // `control` is the result of Control, and `seat` may be null.
  void WatchNode(FileWatch& files, ControlLogin* control, ClusterSeat* seat) const;

 private:
  Status ReadPasswords() const;
  Status ReadClientCertificates() const;
  Status ReadPeerAuthorities() const;
  StatusOr<TlsContext> ReadNodeCertificate() const;
  Status ReadControlCertificate(ControlLogin* login) const;
  StatusOr<std::shared_ptr<Rdma>> OpenRdma() const;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_STORE_LOGIN_FLAGS_H_
