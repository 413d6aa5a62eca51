// TlsFilter: the server's side of one TLS connection, as a filter of bytes without any I/O.
// Thread: one at a time.
#ifndef KVASIR_HTTP_TLS_FILTER_H_
#define KVASIR_HTTP_TLS_FILTER_H_

#include <string>
#include <string_view>
#include <utility>

#include "base/clock.h"
#include "io/tls_context.h"

namespace kvasir {

class TlsFilter {
 public:
  TlsFilter(const TlsContext& context, TimeUs handshake_by);

  // Whether `bytes` are the client's first ones, and begin no handshake.
  bool IsPlainText(std::string_view bytes) const;
  // Takes bytes from the network, and returns the plaintext that they complete.
  std::string Decrypt(std::string_view bytes);
  void Queue(std::string plain) { plain_ = std::move(plain); }  // REQUIRES: wants_plain().
  // Encrypts only a piece of the queued text, so that no reply is in memory twice. Returns its size.
  size_t EncryptPiece();
  void Shutdown();  // Tells the client that nothing follows. May be repeated.
  // The bytes for the network, which Decrypt, EncryptPiece and Shutdown may add to.
  std::string TakeOutput();

  bool wants_plain() const { return established_ && plain_.empty(); }
  TimeUs handshake_deadline() const { return established_ ? kNever : handshake_by_; }
  bool ended() const { return ended_; }    // The client has said that nothing follows.
  bool failed() const { return failed_; }  // The output may still have an alert.

 private:
  TlsSession session_;
  const TimeUs handshake_by_;
  std::string plain_;
  size_t encrypted_bytes_ = 0;  // The start of plain_ that is done.
  bool has_read_ = false;
  bool established_ = false;
  bool ended_ = false;
  bool failed_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_TLS_FILTER_H_
