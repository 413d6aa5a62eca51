#include "cli/store_login_flags.h"

#include <cstdlib>
#include <ctime>
#include <utility>
#include <vector>

#include "cli/output.h"
#include "io/text_file.h"
#include "io/tls_context.h"
#include "store/node/node_protocol.h"
#include "store/redis/rdma.h"

namespace kvasir {
namespace {

std::string_view UcxVariable(const char* name) {
  const char* const value = std::getenv(name);
  return value == nullptr ? "" : value;
}

// An empty variable counts as not set, which here would switch a protection off.
Status CheckNotEmptyVariable(const char* name) {
  const char* const value = std::getenv(name);
  if (value == nullptr || *value != '\0') return OkStatus();
  return InvalidArgument("{} is empty; give it a value, or remove the variable", name);
}

}  // namespace

void StoreLoginFlags::RegisterPassword(Options& options, const char* group,
                                       const char* description) {
  options.Add("--store-password-file", &password_file_, description)
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options
      .Add("--store-password", &password_,
           "Store password; it shows in the process list, so prefer a file")
      .Type("TEXT")
      .NotEmpty()
      .Group(group);
}

void StoreLoginFlags::RegisterClient(Options& options, const char* group) {
  RegisterPassword(options, group, "File with the password of the stores whose address has none");
  options.AddFlag("--store-tls", &tls_, "Reach all stores with TLS").Group(group);
  options
      .Add("--store-ca", &ca_file_,
           "As --store-tls, and trust only this CA (default: those of the system)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options
      .Add("--store-client-cert", &client_certificate_file_,
           "As --store-tls, and present this client certificate to Redis or Valkey")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--store-client-key", &client_key_file_, "Private key of --store-client-cert")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void StoreLoginFlags::RegisterNode(Options& options, const char* group) {
  RegisterPassword(
      options, group,
      "File with the password that clients must give; during a change it has two lines");
  options.Add("--tls-cert", &certificate_file_, "Accept only TLS, with this certificate")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--tls-key", &key_file_, "Private key of --tls-cert")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options
      .Add("--store-ca", &peer_ca_file_,
           "CA of the other nodes' certificates (default: trust those in --tls-cert)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void StoreLoginFlags::RegisterRdma(Options& options, const char* group) {
  options
      .Add("--rdma", &rdma_,
           "Move blocks between servers and storage nodes over this RDMA device, such as mlx5_0:1")
      .Type("DEVICE")
      .Group(group);
}

Status StoreLoginFlags::ReadPasswords() const {
  if (password_.has_value() && password_file_.has_value()) {
    return InvalidArgument("give either --store-password or --store-password-file");
  }
  std::vector<std::string> passwords;
  if (password_.has_value()) passwords.push_back(*password_);
  if (password_file_.has_value()) {
    const StatusOr<std::string> text = ReadText(*password_file_);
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
          *password_file_);
    }
  }
  for (const std::string& password : passwords) {
    if (password.size() <= kMaxStorePasswordBytes) continue;
    return InvalidArgument(
        "the password of the stores has more than {} bytes; choose a shorter one",
        kMaxStorePasswordBytes);
  }
  if (passwords.empty()) {
    KV_RETURN_IF_ERROR(CheckNotEmptyVariable("KVASIR_STORE_PASSWORD"));
    KV_RETURN_IF_ERROR(CheckNotEmptyVariable("KVASIR_STORE_PASSWORD_FILE"));
  }
  passwords_.Set(std::move(passwords));
  return OkStatus();
}

Status StoreLoginFlags::ReadClientCertificates() const {
  if (ca_file_.empty() && client_certificate_file_.empty()) return OkStatus();
  if (!ca_file_.empty()) {
    KV_RETURN_IF_ERROR(WithPrefix(TlsContext::ForClient(ca_file_).status(), "--store-ca"));
  }
  StatusOr<TlsContext> tls =
      TlsContext::ForClient(ca_file_, client_certificate_file_, client_key_file_);
  if (!tls.ok()) return WithPrefix(tls.status(), "--store-client-cert and --store-client-key");
  certificates_.Set(*std::move(tls));
  return OkStatus();
}

StatusOr<TlsContext> StoreLoginFlags::ReadNodeCertificate() const {
  StatusOr<TlsContext> tls = TlsContext::ForServer(certificate_file_, key_file_);
  return tls.ok() ? tls : WithPrefix(tls.status(), "--tls-cert and --tls-key");
}

Status StoreLoginFlags::ReadControlCertificate(ControlLogin* login) const {
  KV_ASSIGN_OR_RETURN(std::string certificate, ReadText(certificate_file_));
  KV_ASSIGN_OR_RETURN(login->key, ReadText(key_file_));
  login->certificate = std::move(certificate);
  return OkStatus();
}

// nullptr: blocks travel over TCP. The variables may be meant for other programs, so with them alone a
// device that cannot be used is no error.
StatusOr<std::shared_ptr<Rdma>> StoreLoginFlags::OpenRdma() const {
  const RdmaSettings settings =
      ChooseRdma(rdma_, UcxVariable("UCX_TLS"), UcxVariable("UCX_NET_DEVICES"));
  StatusOr<std::shared_ptr<Rdma>> rdma = std::shared_ptr<Rdma>();
  if (!settings.transports.empty()) {
    const Status status = CheckRdmaDevices(settings.devices);
    rdma = status.ok() ? Rdma::Open(settings) : status;
  }
  if (!rdma.ok() && !rdma_.empty()) return WithPrefix(rdma.status(), "--rdma");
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
  StoreAccess access;
  KV_RETURN_IF_ERROR(ReadPasswords());
  access.passwords = passwords_;
  access.tls = tls_ || !ca_file_.empty() || !client_certificate_file_.empty();
  if (client_certificate_file_.empty() != client_key_file_.empty()) {
    return InvalidArgument("--store-client-cert and --store-client-key must be given together");
  }
  if (!access.tls) KV_RETURN_IF_ERROR(CheckNotEmptyVariable("KVASIR_STORE_CA"));
  KV_RETURN_IF_ERROR(ReadClientCertificates());
  access.certificates = certificates_;
  if (urls.starts_with("etcd") || urls.find("node://") != std::string_view::npos) {
    KV_ASSIGN_OR_RETURN(access.rdma, OpenRdma());
  } else if (!rdma_.empty()) {
    return InvalidArgument(
        "--rdma works only with storage nodes; give --kv-remote node://HOST:PORT");
  }
  return access;
}

StatusOr<NodeDoor> StoreLoginFlags::Door() const {
  NodeDoor door;
  KV_RETURN_IF_ERROR(ReadPasswords());
  door.passwords = passwords_;
  door.tls = certificates_;
  if (certificate_file_.empty() != key_file_.empty()) {
    return InvalidArgument("--tls-cert and --tls-key must be given together");
  }
  if (certificate_file_.empty()) {
    KV_RETURN_IF_ERROR(CheckNotEmptyVariable("KVASIR_TLS_CERT"));
  } else {
    KV_ASSIGN_OR_RETURN(TlsContext tls, ReadNodeCertificate());
    if (tls.expires_at() < std::time(nullptr)) {
      LogLine(fmt::format("warning: {} has expired, so servers will refuse this node; replace it",
                          certificate_file_));
    }
    certificates_.Set(std::move(tls));
  }
  KV_ASSIGN_OR_RETURN(door.rdma, OpenRdma());
  return door;
}

Status StoreLoginFlags::ReadPeerAuthorities() const {
  if (certificate_file_.empty()) return OkStatus();
  StatusOr<TlsContext> tls =
      TlsContext::ForClient(peer_ca_file_.empty() ? certificate_file_ : peer_ca_file_);
  if (!tls.ok()) return WithPrefix(tls.status(), "--store-ca");
  peer_authorities_.Set(*std::move(tls));
  return OkStatus();
}

StatusOr<StoreAccess> StoreLoginFlags::PeerAccess() const {
  KV_RETURN_IF_ERROR(ReadPeerAuthorities());
  return StoreAccess{passwords_, !certificate_file_.empty(), peer_authorities_, nullptr};
}

StatusOr<ControlLogin> StoreLoginFlags::Control() const {
  ControlLogin login;
  // The file may be a pipe, which has its content only once.
  if (passwords_.version() == 0) KV_RETURN_IF_ERROR(ReadPasswords());
  login.passwords = passwords_.get();
  login.tls = tls_ || !ca_file_.empty() || !certificate_file_.empty();
  if (!ca_file_.empty()) {
    StatusOr<std::string> text = ReadText(ca_file_);
    if (!text.ok()) return WithPrefix(text.status(), "--store-ca");
    login.ca = *std::move(text);
  }
  if (!certificate_file_.empty()) KV_RETURN_IF_ERROR(ReadControlCertificate(&login));
  return login;
}

void StoreLoginFlags::WatchClient(FileWatch& files) const {
  files.Add("the passwords", {password_file_.value_or("")}, [this] { return ReadPasswords(); });
  files.Add("the certificates", {ca_file_, client_certificate_file_, client_key_file_},
            [this] { return ReadClientCertificates(); });
}

void StoreLoginFlags::WatchNode(FileWatch& files, ControlLogin* control, ClusterSeat* seat) const {
  const auto tell_seat = [control, seat] {
    const Status status = seat == nullptr ? OkStatus() : seat->SetLogin(*control);
    if (!status.ok()) LogLine(fmt::format("the control port is closed: {}", MessageOf(status)));
    return OkStatus();
  };
  files.Add("the passwords", {password_file_.value_or("")}, [=, this]() -> Status {
    KV_RETURN_IF_ERROR(ReadPasswords());
    control->passwords = passwords_.get();
    return tell_seat();
  });
  files.Add(
      "the certificates",
      {certificate_file_, key_file_, seat == nullptr || key_file_.empty() ? "" : peer_ca_file_},
      [=, this]() -> Status {
        KV_ASSIGN_OR_RETURN(TlsContext tls, ReadNodeCertificate());
        if (tls.expires_at() < std::time(nullptr)) {
          return InvalidArgument("{} has expired", certificate_file_);
        }
        if (seat != nullptr) KV_RETURN_IF_ERROR(ReadPeerAuthorities());
        KV_RETURN_IF_ERROR(ReadControlCertificate(control));
        certificates_.Set(std::move(tls));
        return tell_seat();
      });
}

}  // namespace kvasir
