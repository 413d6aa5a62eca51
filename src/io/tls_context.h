// TlsContext: the certificates of one side of TLS connections.
// Thread: immutable; any.
#ifndef KVASIR_IO_TLS_CONTEXT_H_
#define KVASIR_IO_TLS_CONTEXT_H_

#include <cstdint>
#include <memory>
#include <string>

#include "base/status.h"

struct ssl_st;  // OpenSSL's SSL and SSL_CTX.
struct ssl_ctx_st;

namespace kvasir {

struct FreeTlsSession {
  void operator()(ssl_st* session) const;
};
using TlsSession = std::unique_ptr<ssl_st, FreeTlsSession>;

class TlsContext {
 public:
  // Trusts only the authorities in a PEM file; if `ca_file` is empty, those of the system.
  // Shows the certificate, if there is one, to servers that ask for it.
  static StatusOr<TlsContext> ForClient(const std::string& ca_file,
                                        const std::string& certificate_file = "",
                                        const std::string& key_file = "");
  static StatusOr<TlsContext> ForServer(const std::string& certificate_file,
                                        const std::string& key_file);

  // When the own certificate expires, in Unix time. REQUIRES: there is one.
  int64_t expires_at() const;

  // The handshake happens with the first read or write. The certificate must name `host`.
  // With kNoSocket, the caller moves the bytes.
  static constexpr int kNoSocket = -1;
  TlsSession Connect(int socket, const std::string& host) const;
  TlsSession Accept(int socket) const;

 private:
  TlsContext();
  TlsSession NewSession(int socket) const;

  std::shared_ptr<ssl_ctx_st> context_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_TLS_CONTEXT_H_
