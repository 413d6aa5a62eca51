#include "io/tls_context.h"

#include <openssl/err.h>
#include <openssl/ssl.h>

#include <algorithm>
#include <cstring>
#include <ctime>

#include "base/check.h"

namespace kvasir {
namespace {

Status TlsFileError(const std::string& file, const char* wanted) {
  const auto error = ERR_peek_error();
  ERR_clear_error();
  if (ERR_SYSTEM_ERROR(error)) {
    return InvalidArgument("{}: {}", file, std::strerror(ERR_GET_REASON(error)));
  }
  return InvalidArgument("{}: is not a PEM file with {}", file, wanted);
}

int64_t CertificateExpiry(const X509* certificate) {
  std::tm end = {};
  ASN1_TIME_to_tm(X509_get0_notAfter(certificate), &end);
  return ::timegm(&end);
}

}  // namespace

void FreeTlsSession::operator()(ssl_st* session) const { SSL_free(session); }

TlsContext::TlsContext() : context_(SSL_CTX_new(TLS_method()), SSL_CTX_free) {
  KV_CHECK(context_ != nullptr);
  ERR_clear_error();
  SSL_CTX_set_min_proto_version(context_.get(), TLS1_2_VERSION);
  SSL_CTX_set_mode(context_.get(),
                   SSL_MODE_ENABLE_PARTIAL_WRITE | SSL_MODE_ACCEPT_MOVING_WRITE_BUFFER);
  // RESP and HTTP say where each message ends, so a cut connection cannot shorten one unnoticed.
  SSL_CTX_set_options(context_.get(), SSL_OP_IGNORE_UNEXPECTED_EOF | SSL_OP_NO_RENEGOTIATION);
}

StatusOr<TlsContext> TlsContext::ForClient(const std::string& ca_file,
                                           const std::string& certificate_file,
                                           const std::string& key_file) {
  KV_ASSIGN_OR_RETURN(TlsContext tls, certificate_file.empty()
                                          ? TlsContext()
                                          : ForServer(certificate_file, key_file));
  SSL_CTX_set_verify(tls.context_.get(), SSL_VERIFY_PEER, nullptr);
  if (ca_file.empty()) {
    if (SSL_CTX_set_default_verify_paths(tls.context_.get()) == 1) return tls;
    return Internal("OpenSSL cannot read the system's certificates");
  }
  // As in curl, each certificate of the file is a trust anchor, also that of an intermediate CA.
  X509_VERIFY_PARAM_set_flags(SSL_CTX_get0_param(tls.context_.get()), X509_V_FLAG_PARTIAL_CHAIN);
  if (SSL_CTX_load_verify_file(tls.context_.get(), ca_file.c_str()) == 1) return tls;
  return TlsFileError(ca_file, "a certificate");
}

StatusOr<TlsContext> TlsContext::ForServer(const std::string& certificate_file,
                                           const std::string& key_file) {
  TlsContext tls;
  SSL_CTX* const context = tls.context_.get();
  // Without this, OpenSSL asks on the terminal for the passphrase of a key.
  SSL_CTX_set_default_passwd_cb(context, [](char*, int, int, void*) { return 0; });
  if (SSL_CTX_use_certificate_chain_file(context, certificate_file.c_str()) != 1) {
    return TlsFileError(certificate_file, "a certificate");
  }
  if (SSL_CTX_use_PrivateKey_file(context, key_file.c_str(), SSL_FILETYPE_PEM) != 1 ||
      SSL_CTX_check_private_key(context) != 1) {
    return TlsFileError(key_file, "the certificate's private key, without a passphrase");
  }
  return tls;
}

int64_t TlsContext::expires_at() const {
  int64_t earliest = CertificateExpiry(SSL_CTX_get0_certificate(context_.get()));
  // Clients refuse a certificate as soon as one of its issuers has expired.
  STACK_OF(X509)* issuers = nullptr;
  SSL_CTX_get0_chain_certs(context_.get(), &issuers);
  for (int i = 0; i < sk_X509_num(issuers); ++i)
    earliest = std::min(earliest, CertificateExpiry(sk_X509_value(issuers, i)));
  return earliest;
}

TlsSession TlsContext::NewSession(int socket) const {
  TlsSession session(SSL_new(context_.get()));
  KV_CHECK(session != nullptr);
  if (socket != kNoSocket) SSL_set_fd(session.get(), socket);
  return session;
}

TlsSession TlsContext::Connect(int socket, const std::string& host) const {
  TlsSession session = NewSession(socket);
  SSL_set1_host(session.get(), host.c_str());
  // Servers are told the name too, unless it is an IP address.
  const bool is_name = host.find(':') == std::string::npos &&
                       host.find_first_not_of("0123456789.") != std::string::npos;
  if (is_name) SSL_set_tlsext_host_name(session.get(), host.c_str());
  SSL_set_connect_state(session.get());
  return session;
}

TlsSession TlsContext::Accept(int socket) const {
  TlsSession session = NewSession(socket);
  SSL_set_accept_state(session.get());
  return session;
}

}  // namespace kvasir
