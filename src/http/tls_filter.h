// TlsFilter: the server's side of one TLS connection, as a filter of bytes without any I/O.
// Thread: one at a time.
#ifndef KVASIR_HTTP_TLS_FILTER_H_
#define KVASIR_HTTP_TLS_FILTER_H_

#include <string>
#include <string_view>

#include "io/tls_context.h"

namespace kvasir {

class TlsFilter {
 public:
  explicit TlsFilter(const TlsContext& context);

  // Takes bytes from the network, and returns the plaintext that they complete.
  std::string Decrypt(std::string_view bytes);
  void Encrypt(std::string_view plain);  // REQUIRES: established().
  void Shutdown();                       // Tells the client that nothing follows. May be repeated.
  // The bytes for the network, which each of the three calls above may add to.
  std::string TakeOutput();

  bool established() const { return established_; }
  bool ended() const { return ended_; }    // The client has said that nothing follows.
  bool failed() const { return failed_; }  // The output may still have an alert.

 private:
  TlsSession session_;
  bool established_ = false;
  bool ended_ = false;
  bool failed_ = false;
};

}  // namespace kvasir

#endif  // KVASIR_HTTP_TLS_FILTER_H_
