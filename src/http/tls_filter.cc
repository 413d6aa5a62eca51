#include "http/tls_filter.h"

#include <openssl/err.h>
#include <openssl/ssl.h>

#include <algorithm>
#include <array>

namespace kvasir {

TlsFilter::TlsFilter(const TlsContext& context, TimeUs handshake_by)
    : session_(context.Accept(TlsContext::kNoSocket)), handshake_by_(handshake_by) {
  SSL_set_bio(session_.get(), BIO_new(BIO_s_mem()), BIO_new(BIO_s_mem()));
  SSL_clear_mode(session_.get(), SSL_MODE_ENABLE_PARTIAL_WRITE);
  SSL_set_mode(session_.get(), SSL_MODE_RELEASE_BUFFERS);
}

bool TlsFilter::IsPlainText(std::string_view bytes) const {
  return !has_read_ && !bytes.starts_with(char{SSL3_RT_HANDSHAKE});
}

std::string TlsFilter::Decrypt(std::string_view bytes) {
  // A client could ask for key updates without reading the answers.
  constexpr size_t kMaxUnsentBytes = size_t{256} << 10;
  SSL* const session = session_.get();
  has_read_ = true;
  ERR_clear_error();
  BIO_write(SSL_get_rbio(session), bytes.data(), static_cast<int>(bytes.size()));
  std::string plain;
  std::array<char, SSL3_RT_MAX_PLAIN_LENGTH> piece;
  for (size_t count = 0; SSL_read_ex(session, piece.data(), piece.size(), &count) == 1;)
    plain.append(piece.data(), count);
  const int error = SSL_get_error(session, 0);
  established_ |= SSL_is_init_finished(session) == 1;
  ended_ = error == SSL_ERROR_ZERO_RETURN;
  failed_ |= (!ended_ && error != SSL_ERROR_WANT_READ) ||
             BIO_ctrl_pending(SSL_get_wbio(session)) > kMaxUnsentBytes;
  return plain;
}

size_t TlsFilter::EncryptPiece() {
  const size_t count = std::min<size_t>(plain_.size() - encrypted_bytes_, SSL3_RT_MAX_PLAIN_LENGTH);
  if (count == 0) return 0;
  failed_ |= SSL_write(session_.get(), &plain_[encrypted_bytes_], static_cast<int>(count)) <= 0;
  encrypted_bytes_ += count;
  if (encrypted_bytes_ == plain_.size()) {
    std::string().swap(plain_);
    encrypted_bytes_ = 0;
  }
  return count;
}

void TlsFilter::Shutdown() {
  const bool sent = (SSL_get_shutdown(session_.get()) & SSL_SENT_SHUTDOWN) != 0;
  if (established_ && !failed_ && !sent) SSL_shutdown(session_.get());
}

std::string TlsFilter::TakeOutput() {
  BIO* const output = SSL_get_wbio(session_.get());
  std::string bytes(BIO_ctrl_pending(output), '\0');
  if (!bytes.empty()) BIO_read(output, bytes.data(), static_cast<int>(bytes.size()));
  return bytes;
}

}  // namespace kvasir
