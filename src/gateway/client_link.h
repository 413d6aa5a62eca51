// ClientLink: blocking reads from a gateway's client, during which queued replies are sent.
//
// Invariant: unread replies are bounded, and a transfer that stalls for ten seconds is an error.
// Thread:    one, which must have SIGPIPE blocked.
#ifndef KVASIR_GATEWAY_CLIENT_LINK_H_
#define KVASIR_GATEWAY_CLIENT_LINK_H_

#include "base/clock.h"
#include "store/redis/resp_link.h"

namespace kvasir {

class ClientLink {
 public:
  ClientLink(int socket, const std::optional<TlsContext>& tls);  // Takes over the socket.

  StatusOr<RespCommand> ReadPart();              // As with RespReader::CommandLimits::in_parts.
  Status ReadValue(std::span<std::byte> place);  // Empty: it is thrown away.

  void Put(std::string_view text);
  void PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner);
  // Sends the replies. Unless `all`, it leaves some for later if the client is not reading.
  Status Drain(bool all);
  // Moves some bytes, or waits until that may be possible. False: the time has run out.
  StatusOr<bool> Pump(bool reading, int wait_ms);

 private:
  RespLink link_;
  size_t queued_text_bytes_ = 0, queued_value_bytes_ = 0;  // Since all was sent.
  bool is_unread_ = false;  // The client sends its whole pipeline before it reads.
  TimeUs stalled_us_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_CLIENT_LINK_H_
