// StoreLoginFlags: the options for the password, TLS and RDMA between stores and their clients.
#ifndef KVASIR_APP_CLI_STORE_LOGIN_FLAGS_H_
#define KVASIR_APP_CLI_STORE_LOGIN_FLAGS_H_

#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "cli/file_watch.h"
#include "cli/options.h"
#include "cluster/cluster_seat.h"
#include "cluster/control.h"
#include "store/node/node_session.h"
#include "store/remote_store.h"

namespace kvasir {

class StoreLoginFlags {
 public:
  void RegisterClient(Options& options, const char* group);
  void RegisterNode(Options& options, const char* group);
  void RegisterRdma(Options& options, const char* group);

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
  void RegisterPassword(Options& options, const char* group, const char* description);
  Status ReadPasswords() const;
  Status ReadClientCertificates() const;
  Status ReadPeerAuthorities() const;
  StatusOr<TlsContext> ReadNodeCertificate() const;
  Status ReadControlCertificate(ControlLogin* login) const;
  StatusOr<std::shared_ptr<Rdma>> OpenRdma() const;

  std::optional<std::string> password_;
  std::optional<std::string> password_file_;
  bool tls_ = false;
  std::string ca_file_;
  std::string peer_ca_file_;
  std::string certificate_file_;
  std::string key_file_;
  std::string client_certificate_file_;
  std::string client_key_file_;
  std::string rdma_;

  // What the files had when they were last right.
  Replaceable<std::vector<std::string>> passwords_;
  Replaceable<std::optional<TlsContext>> certificates_;
  Replaceable<std::optional<TlsContext>> peer_authorities_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_STORE_LOGIN_FLAGS_H_
