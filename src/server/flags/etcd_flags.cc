#include "server/flags/etcd_flags.h"

#include <utility>
#include <vector>

#include "io/hanging_files.h"
#include "io/log.h"
#include "io/text_file.h"
#include "io/tls_context.h"

namespace kvasir {
namespace {

Status ReadPem(const std::optional<std::string>& file, const char* option, std::string* text) {
  if (!file.has_value()) return OkStatus();
  StatusOr<std::string> content = ReadCommentedText(*file);
  if (!content.ok()) return WithPrefix(content.status(), option);
  if (content->find("-----BEGIN ") == std::string::npos) {
    return InvalidArgument("{} {}: is not a PEM file", option, *file);
  }
  *text = *std::move(content);
  return OkStatus();
}

Status ReadAllPem(const EtcdFlags& flags) {
  EtcdPem pem;
  KV_RETURN_IF_ERROR(ReadPem(flags.ca_file, "--etcd-ca", &pem.ca));
  KV_RETURN_IF_ERROR(ReadPem(flags.certificate_file, "--etcd-cert", &pem.certificate));
  KV_RETURN_IF_ERROR(ReadPem(flags.key_file, "--etcd-key", &pem.key));
  flags.pem.Set(std::move(pem));
  return OkStatus();
}

}  // namespace

StatusOr<EtcdAccess> EtcdFlags::Access(const std::string& etcd_url, const char* url_option) const {
  StatusOr<EtcdAccess> access = ParseEtcdUrl(etcd_url);
  if (!access.ok()) return WithPrefix(access.status(), url_option);
  if (!access->url.tls && (ca_file.has_value() || certificate_file.has_value())) {
    return InvalidArgument("certificates are only used with TLS; write {} etcds://...", url_option);
  }
  if (certificate_file.has_value() != key_file.has_value()) {
    return InvalidArgument("--etcd-cert and --etcd-key must be given together");
  }
  AwaitFiles({ca_file.value_or(""), certificate_file.value_or(""), key_file.value_or("")});
  KV_RETURN_IF_ERROR(ReadAllPem(*this));
  access->pem = pem;
  if (etcd_url == url) {
    if (url_login.get() == nullptr) url_login.Set(access->login);
    access->login = url_login.get();
  }
  return access;
}

void EtcdFlags::Watch(FileWatch& files) const {
  const std::vector<std::string> paths = {ca_file.value_or(""), certificate_file.value_or(""),
                                          key_file.value_or("")};
  files.Add("the certificates for etcd", paths, [*this, paths]() -> Status {
    // gRPC would find a wrong file only at its next connection.
    KV_RETURN_IF_ERROR(TlsContext::ForClient(paths[0], paths[1], paths[2]).status());
    return ReadAllPem(*this);
  });
}

StatusOr<std::string> EtcdFlags::AdvertisedHost(const std::string& listen_host,
                                                const char* listen_option) const {
  const bool listens_everywhere = listen_host == "0.0.0.0" || listen_host == "::";
  if (listens_everywhere && !advertise.has_value()) {
    return InvalidArgument(
        "{} {} is no address that others can reach; say which one they shall use with "
        "--advertise HOST",
        listen_option, listen_host);
  }
  return Bracketed(advertise.value_or(listen_host));
}

StatusOr<std::unique_ptr<ClusterSeat>> EtcdFlags::TakeSeat(const std::string& listen_host,
                                                           uint16_t port,
                                                           const ClusterSeat::Share& share,
                                                           const ControlLogin& login,
                                                           const StoreMap& saved_map) const {
  if (!url.has_value()) return nullptr;
  ClusterSeat::Options options;
  KV_ASSIGN_OR_RETURN(options.host, AdvertisedHost(listen_host, "--listen"));
  options.listen_host = Bracketed(listen_host);
  options.control_port = static_cast<uint16_t>(control_port);
  options.kv_port = port;
  options.share = share;
  options.login = login;
  options.saved_map = saved_map;
  KV_ASSIGN_OR_RETURN(options.etcd, Access(*url, "--etcd"));
  options.log = LogLine;
  return ClusterSeat::Take(std::move(options));
}

}  // namespace kvasir
