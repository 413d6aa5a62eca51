#include "server/flags/store_login_flags.h"

#include <ctime>
#include <utility>
#include <vector>

#include "io/hanging_files.h"
#include "io/home_path.h"
#include "io/log.h"
#include "io/secret_text.h"
#include "io/text_file.h"
#include "io/text_lines.h"
#include "io/tls_context.h"
#include "store/node/node_protocol.h"
#include "store/redis/rdma.h"

namespace kvasir {

Status StoreLoginFlags::ReadPasswords() const {
  if (password_text.has_value() && password_file.has_value()) {
    return InvalidArgument("give either --store-password or --store-password-file");
  }
  std::vector<std::string> passwords;
  if (password_text.has_value()) passwords.push_back(*password_text);
  if (password_file.has_value()) {
    const StatusOr<std::string> text = ReadText(*password_file);
    if (!text.ok()) return WithPrefix(text.status(), "--store-password-file");
    for (const std::string_view line : TrimmedLines(*text)) {
      if (!line.empty()) passwords.emplace_back(line);
    }
    // A comment would be a password that others can guess, above all one that is commented out.
    const bool two =
        passwords.size() == 2 && !passwords[0].starts_with('#') && !passwords[1].starts_with('#');
    if (passwords.size() != 1 && !two) {
      return InvalidArgument(
          "--store-password-file {}: must have one line, or two during a change, and no comment "
          "(#); make one with: openssl rand -hex 32 > FILE",
          *password_file);
    }
  }
  for (const std::string& password : passwords) {
    KV_RETURN_IF_ERROR(CheckSecretIsExpanded("the password of the stores", password));
    if (password.size() <= kMaxStorePasswordBytes) continue;
    return InvalidArgument(
        "the password of the stores has more than {} bytes; choose a shorter one",
        kMaxStorePasswordBytes);
  }
  current_passwords.Set(std::move(passwords));
  return OkStatus();
}

Status StoreLoginFlags::ReadClientCertificates() const {
  if (ca_file.empty() && client_certificate_file.empty()) return OkStatus();
  if (!ca_file.empty()) {
    KV_RETURN_IF_ERROR(WithPrefix(TlsContext::ForClient(ca_file).status(), "--store-ca"));
  }
  StatusOr<TlsContext> tls =
      TlsContext::ForClient(ca_file, client_certificate_file, client_key_file);
  if (!tls.ok()) return WithPrefix(tls.status(), "--store-client-cert and --store-client-key");
  certificates.Set(*std::move(tls));
  return OkStatus();
}

StatusOr<TlsContext> StoreLoginFlags::ReadNodeCertificate() const {
  StatusOr<TlsContext> tls = TlsContext::ForServer(certificate_file, key_file);
  return tls.ok() ? tls : WithPrefix(tls.status(), "--tls-cert and --tls-key");
}

Status StoreLoginFlags::ReadControlCertificate(ControlLogin* login) const {
  KV_ASSIGN_OR_RETURN(std::string certificate, ReadCommentedText(certificate_file));
  KV_ASSIGN_OR_RETURN(login->key, ReadCommentedText(key_file));
  login->certificate = std::move(certificate);
  return OkStatus();
}

// nullptr: blocks travel over TCP. The variables may be meant for other programs, so with them alone a
// device that cannot be used is no error.
StatusOr<std::shared_ptr<Rdma>> StoreLoginFlags::OpenRdma() const {
  const RdmaSettings settings =
      ChooseRdma(rdma_device, FirstVariable({"UCX_TLS"}), FirstVariable({"UCX_NET_DEVICES"}));
  StatusOr<std::shared_ptr<Rdma>> rdma = std::shared_ptr<Rdma>();
  if (!settings.transports.empty()) {
    const Status status = CheckRdmaDevices(settings.devices);
    rdma = status.ok() ? Rdma::Open(settings) : status;
  }
  if (!rdma.ok() && !rdma_device.empty()) return WithPrefix(rdma.status(), "--rdma");
  if (!settings.ignored.empty()) {
    LogLine(
        "warning: UCX is used only for RDMA, so these are ignored in UCX_TLS and "
        "UCX_NET_DEVICES: " +
        settings.ignored);
  }
  if (rdma.ok()) return rdma;
  LogLine(fmt::format("warning: blocks travel over TCP: {}", MessageOf(rdma.status())));
  return nullptr;
}

StatusOr<StoreAccess> StoreLoginFlags::Access(std::string_view urls) const {
  AwaitFiles({password_file.value_or(""), ca_file, client_certificate_file, client_key_file});
  StoreAccess access;
  KV_RETURN_IF_ERROR(ReadPasswords());
  access.passwords = current_passwords;
  access.tls = uses_tls || !ca_file.empty() || !client_certificate_file.empty();
  if (client_certificate_file.empty() != client_key_file.empty()) {
    return InvalidArgument("--store-client-cert and --store-client-key must be given together");
  }
  KV_RETURN_IF_ERROR(ReadClientCertificates());
  access.certificates = certificates;
  if (urls.starts_with("etcd") || urls.find("node://") != std::string_view::npos) {
    KV_ASSIGN_OR_RETURN(access.rdma, OpenRdma());
  } else if (!rdma_device.empty()) {
    return InvalidArgument(
        "--rdma works only with storage nodes; give --kv-remote node://HOST:PORT");
  }
  return access;
}

StatusOr<NodeDoor> StoreLoginFlags::Door() const {
  AwaitFiles({password_file.value_or(""), certificate_file, key_file, peer_ca_file});
  NodeDoor door;
  KV_RETURN_IF_ERROR(ReadPasswords());
  door.passwords = current_passwords;
  door.tls = certificates;
  if (certificate_file.empty() != key_file.empty()) {
    return InvalidArgument("--tls-cert and --tls-key must be given together");
  }
  if (!certificate_file.empty()) {
    KV_ASSIGN_OR_RETURN(TlsContext tls, ReadNodeCertificate());
    if (tls.expires_at() < std::time(nullptr)) {
      LogLine(fmt::format("warning: {} has expired, so servers will refuse this node; replace it",
                          certificate_file));
    }
    certificates.Set(std::move(tls));
  }
  KV_ASSIGN_OR_RETURN(door.rdma, OpenRdma());
  return door;
}

Status StoreLoginFlags::ReadPeerAuthorities() const {
  if (certificate_file.empty()) return OkStatus();
  StatusOr<TlsContext> tls =
      TlsContext::ForClient(peer_ca_file.empty() ? certificate_file : peer_ca_file);
  if (!tls.ok()) return WithPrefix(tls.status(), "--store-ca");
  peer_authorities.Set(*std::move(tls));
  return OkStatus();
}

StatusOr<StoreAccess> StoreLoginFlags::PeerAccess() const {
  KV_RETURN_IF_ERROR(ReadPeerAuthorities());
  return StoreAccess{current_passwords, !certificate_file.empty(), peer_authorities, nullptr};
}

StatusOr<ControlLogin> StoreLoginFlags::Control() const {
  AwaitFiles({password_file.value_or(""), ca_file, certificate_file, key_file});
  ControlLogin login;
  // The file may be a pipe, which has its content only once.
  if (current_passwords.version() == 0) KV_RETURN_IF_ERROR(ReadPasswords());
  login.passwords = current_passwords.get();
  login.tls = uses_tls || !ca_file.empty() || !certificate_file.empty();
  if (!ca_file.empty()) {
    StatusOr<std::string> text = ReadCommentedText(ca_file);
    if (!text.ok()) return WithPrefix(text.status(), "--store-ca");
    login.ca = *std::move(text);
  }
  if (!certificate_file.empty()) KV_RETURN_IF_ERROR(ReadControlCertificate(&login));
  return login;
}

void StoreLoginFlags::WatchClient(FileWatch& files) const {
  files.Add("the passwords", {password_file.value_or("")}, [*this] { return ReadPasswords(); });
  files.Add("the certificates", {ca_file, client_certificate_file, client_key_file},
            [*this] { return ReadClientCertificates(); });
}

void StoreLoginFlags::WatchNode(FileWatch& files, ControlLogin* control, ClusterSeat* seat) const {
  const auto tell_seat = [control, seat] {
    const Status status = seat == nullptr ? OkStatus() : seat->SetLogin(*control);
    if (!status.ok()) LogLine(fmt::format("the control port is closed: {}", MessageOf(status)));
    return OkStatus();
  };
  const auto read_passwords = [=, *this]() -> StatusOr<FileWatch::Take> {
    KV_RETURN_IF_ERROR(ReadPasswords());
    return FileWatch::Take([control, tell_seat, passwords = current_passwords.get()] {
      control->passwords = passwords;
      return tell_seat();
    });
  };
  files.Add({"the passwords", {password_file.value_or("")}, read_passwords});
  const auto read_certificates = [=, *this]() -> StatusOr<FileWatch::Take> {
    KV_ASSIGN_OR_RETURN(TlsContext tls, ReadNodeCertificate());
    if (tls.expires_at() < std::time(nullptr))
      return InvalidArgument("{} has expired", certificate_file);
    if (seat != nullptr) KV_RETURN_IF_ERROR(ReadPeerAuthorities());
    ControlLogin next;
    KV_RETURN_IF_ERROR(ReadControlCertificate(&next));
    certificates.Set(std::move(tls));
    return FileWatch::Take([control, tell_seat, next] {
      control->certificate = next.certificate;
      control->key = next.key;
      return tell_seat();
    });
  };
  files.Add({"the certificates",
             {certificate_file, key_file, seat == nullptr || key_file.empty() ? "" : peer_ca_file},
             read_certificates});
}

}  // namespace kvasir
