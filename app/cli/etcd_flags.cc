#include "cli/etcd_flags.h"

#include <utility>
#include <vector>

#include "cli/output.h"
#include "io/text_file.h"
#include "io/tls_context.h"

namespace kvasir {
namespace {

Status ReadPem(const std::optional<std::string>& file, const char* option, std::string* text) {
  if (!file.has_value()) return OkStatus();
  StatusOr<std::string> content = ReadText(*file);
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

void EtcdFlags::RegisterTls(Options& options, const char* group) {
  options
      .Add("--etcd-ca", &ca_file,
           "CA certificate that verifies etcd (default: those of the system)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--etcd-cert", &certificate_file, "Client certificate for etcd")
      .Type("FILE")
      .Group(group);
  options.Add("--etcd-key", &key_file, "Private key of --etcd-cert").Type("FILE").Group(group);
}

void EtcdFlags::Register(Options& options, const char* group) {
  options
      .Add("--etcd", &url,
           "The etcd that knows the members of the cluster: "
           "etcd://[USER:PASSWORD@]HOST[:PORT][,HOST...], "
           "or etcds:// for TLS")
      .Type("URL")
      .Group(group);
  RegisterTls(options, group);
}

void EtcdFlags::RegisterNode(Options& options, const char* group) {
  Register(options, group);
  options
      .Add("--advertise", &advertise,
           "Name or address by which other machines reach this one (default: that of --listen)")
      .Type("HOST")
      .Group(group);
  options
      .Add("--control-port", &control_port,
           "Port for `kvasir cluster`, on the same host (default: any free one)")
      .Type("N")
      .Range(0, 65535)
      .Group(group);
}

StatusOr<EtcdAccess> EtcdFlags::Access(const std::string& etcd_url, const char* url_option) const {
  StatusOr<EtcdAccess> access = ParseEtcdUrl(etcd_url);
  if (!access.ok()) return WithPrefix(access.status(), url_option);
  if (!access->url.tls && (ca_file.has_value() || certificate_file.has_value())) {
    return InvalidArgument("certificates are only used with TLS; write {} etcds://...", url_option);
  }
  if (certificate_file.has_value() != key_file.has_value()) {
    return InvalidArgument("--etcd-cert and --etcd-key must be given together");
  }
  KV_RETURN_IF_ERROR(ReadAllPem(*this));
  access->pem = pem;
  return access;
}

void EtcdFlags::Watch(FileWatch& files) const {
  const std::vector<std::string> paths = {ca_file.value_or(""), certificate_file.value_or(""),
                                          key_file.value_or("")};
  files.Add("the certificates for etcd", paths, [this, paths]() -> Status {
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
                                                           uint16_t port, uint32_t weight,
                                                           const ControlLogin& login) const {
  if (!url.has_value()) return nullptr;
  ClusterSeat::Options options;
  KV_ASSIGN_OR_RETURN(options.host, AdvertisedHost(listen_host, "--listen"));
  options.listen_host = Bracketed(listen_host);
  options.control_port = static_cast<uint16_t>(control_port);
  options.kv_port = port;
  options.weight = weight;
  options.login = login;
  KV_ASSIGN_OR_RETURN(options.etcd, Access(*url, "--etcd"));
  options.log = LogLine;
  return ClusterSeat::Take(std::move(options));
}

}  // namespace kvasir
