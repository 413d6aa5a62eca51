// ClientLink: blocking reads from a gateway's client, during which queued replies are sent.
//
// Invariant: unread replies are bounded, and a transfer that stalls for ten seconds is an error. While
//            other commands wait for memory, a client that holds some must keep pace or give way.
// Thread:    one, which must have SIGPIPE blocked.
#ifndef KVASIR_GATEWAY_CLIENT_LINK_H_
#define KVASIR_GATEWAY_CLIENT_LINK_H_

#include <functional>

#include "base/clock.h"
#include "store/redis/resp_link.h"

namespace kvasir {

class ClientLink {
 public:
  // The memory that the client holds besides its replies. A client that gives way loses that
  // memory. If it has unread values too, it loses its connection, with kResourceExhausted.
  struct Holdings {
    std::function<size_t()> bytes;
    std::function<void()> give_way;
    std::function<uint64_t()> refusal_count;  // Grows while any command waits for memory.
  };

  ClientLink(int socket, const std::optional<TlsContext>& tls);  // Takes over the socket.
  // REQUIRES: it is the first call.
  void set_holdings(Holdings holdings) { holdings_ = std::move(holdings); }

  StatusOr<RespCommand> ReadPart();              // As with RespReader::CommandLimits::in_parts.
  Status ReadValue(std::span<std::byte> place);  // Empty: it is thrown away.
  void DropValue() { place_ = {}; }              // ReadValue throws the rest away.
  // A client that has waited for memory has its bytes ready, and gets less time to show its pace.
  void Hurry(TimeUs waited_us);

  void Put(std::string_view text);
  void PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner);
  // Sends the replies. Unless `all`, it leaves some for later if the client is not reading.
  Status Drain(bool all);
  // Moves some bytes, or waits until that may be possible. False: the time has run out.
  StatusOr<bool> Pump(bool reading, int wait_ms);
  Status Abandon(const Status& reason);  // Throws all replies away, and fails from now on.

 private:
  StatusOr<bool> Wait(bool reading, int wait_ms, bool holds_memory);

  RespLink link_;
  Holdings holdings_;
  std::span<std::byte> place_;
  Status failure_;
  size_t queued_text_bytes_ = 0, queued_value_bytes_ = 0;  // Since all was sent.
  bool is_unread_ = false;  // The client sends its whole pipeline before it reads.
  TimeUs stalled_us_ = 0;
  TimeUs lag_us_ = 0;  // How far a client that holds memory is behind the pace.
};

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_CLIENT_LINK_H_
