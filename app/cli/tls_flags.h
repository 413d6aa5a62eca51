// TlsFlags: the certificate with which a server or router speaks HTTPS, and the authority that a router trusts.
#ifndef KVASIR_APP_CLI_TLS_FLAGS_H_
#define KVASIR_APP_CLI_TLS_FLAGS_H_

#include <optional>
#include <string>

#include "base/status.h"
#include "cli/options.h"
#include "http/server.h"
#include "io/file_watch.h"

namespace kvasir {

class TlsFlags {
 public:
  void Register(Options& options, const char* group);
  void RegisterServerCa(Options& options, const char* group);

  // Reads the files into `http`, and again when they change.
  Status Apply(FileWatch& files, const HttpServer::Options& http) const;

 private:
  Status ReadCertificate(const Replaceable<std::optional<TlsContext>>& to) const;

  std::string certificate_file_;
  std::string key_file_;
  std::string ca_file_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_TLS_FLAGS_H_
