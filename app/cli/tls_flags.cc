#include "cli/tls_flags.h"

#include <ctime>

#include "cli/output.h"
#include "io/hanging_files.h"

namespace kvasir {

void TlsFlags::Register(Options& options, const char* group) {
  options
      .Add("--tls-cert", &certificate_file_, "Accept only HTTPS, with this certificate chain (PEM)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
  options.Add("--tls-key", &key_file_, "Private key of --tls-cert")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

void TlsFlags::RegisterServerCa(Options& options, const char* group) {
  options
      .Add("--server-ca", &ca_file_,
           "Trust only this CA for https:// servers (default: those of the system)")
      .Type("FILE")
      .NotEmpty()
      .Group(group);
}

Status TlsFlags::Apply(FileWatch& files, const HttpServer::Options& http) const {
  if (certificate_file_.empty() != key_file_.empty())
    return InvalidArgument("--tls-cert and --tls-key must be given together");
  AwaitFiles({certificate_file_, key_file_, ca_file_});
  if (!certificate_file_.empty()) {
    KV_RETURN_IF_ERROR(ReadCertificate(http.tls));
    files.Add("the HTTPS certificates", {certificate_file_, key_file_},
              [*this, to = http.tls] { return ReadCertificate(to); });
  }
  if (ca_file_.empty()) return OkStatus();
  const auto read = [file = ca_file_, to = http.upstream_tls] {
    const StatusOr<TlsContext> tls = TlsContext::ForClient(file);
    if (tls.ok()) to.Set(*tls);
    return WithPrefix(tls.status(), "--server-ca");
  };
  files.Add("the servers' authorities", {ca_file_}, read);
  return read();
}

Status TlsFlags::ReadCertificate(const Replaceable<std::optional<TlsContext>>& to) const {
  const StatusOr<TlsContext> tls = TlsContext::ForServer(certificate_file_, key_file_);
  if (!tls.ok()) return WithPrefix(tls.status(), "--tls-cert and --tls-key");
  if (tls->expires_at() < std::time(nullptr)) {
    if (to.get().has_value()) return InvalidArgument("{} has expired", certificate_file_);
    LogLine(fmt::format("warning: {} has expired, so clients will refuse it; replace it",
                        certificate_file_));
  }
  to.Set(*tls);
  return OkStatus();
}

}  // namespace kvasir
