// RespLink: sends and receives the bytes of one connection in the protocol of Redis (RESP), for
// clients and for storage nodes alike.
//
// It is a socket, perhaps with TLS. A *value* is a large string, such as a KV block. If the link
// also has an RDMA stream, values travel through that, and the socket carries only their lengths.
// Nothing here blocks. After an error the link is of no use.
// Thread: one, which must have SIGPIPE blocked.
#ifndef KVASIR_STORE_REDIS_RESP_LINK_H_
#define KVASIR_STORE_REDIS_RESP_LINK_H_

#include <poll.h>

#include <cstddef>
#include <deque>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "io/descriptor.h"
#include "io/tls_context.h"
#include "store/redis/rdma.h"
#include "store/redis/resp.h"

namespace kvasir {

class RespLink {
 public:
  // Takes over a TCP socket that does not block. It may still be connecting.
  explicit RespLink(int socket);

  int socket() const { return socket_.get(); }
  // Call it before the first Flush or Receive, which then also carry out the handshake.
  void UseTls(TlsSession session) { tls_ = std::move(session); }
  // From here on, values are sent through `stream`, and may arrive through it.
  // REQUIRES: RdmaStream::Connect has succeeded.
  void UseRdma(std::unique_ptr<RdmaStream> stream);
  // How values travel: "tcp", "tls" or "rdma".
  std::string_view transport() const;

  // Queues text that is already encoded. Flush sends it.
  void Put(std::string_view text);
  // Queues a value as a bulk string, without copying it. `owner` keeps it alive until it is sent.
  void PutValue(std::span<const std::byte> value, std::shared_ptr<const void> owner);
  size_t unsent_bytes() const;
  void DropUnsent();  // Frees what is queued. Nothing may be sent afterwards.
  // Sends as much as the network takes now, and returns how many bytes that were.
  // Like Receive, it fails with kUnauthenticated if the peer's certificate is not accepted.
  StatusOr<size_t> Flush();

  // The parser of the received bytes.
  RespReader& reader() { return reader_; }
  // Gives the reader some of the bytes that have arrived, and returns their number. 0 means that
  // none have arrived yet; a closed connection is the error kInternal.
  // REQUIRES: the reader has just said that it needs more.
  StatusOr<size_t> Receive();

  // Adds the events that poll() must wait for. `reading`: the caller wants to Receive. Returns
  // false if there is work already, so that the caller must not wait.
  bool AddEvents(bool reading, std::vector<pollfd>* events);

 private:
  // Either a text or a value.
  struct Piece {
    std::string text;
    std::span<const std::byte> value;
    std::shared_ptr<const void> owner;

    std::span<const std::byte> bytes() const {
      return value.empty() ? std::as_bytes(std::span(text)) : value;
    }
  };

  StatusOr<size_t> WriteSome();
  StatusOr<size_t> ReceiveBeside();  // From the RDMA stream.
  StatusOr<size_t> TlsResult(int result);

  const Descriptor socket_;
  TlsSession tls_;
  std::unique_ptr<RdmaStream> rdma_;
  RespReader reader_;
  std::deque<Piece> output_;
  size_t front_sent_ = 0;     // The bytes of the first piece that were sent already.
  size_t output_bytes_ = 0;   // Not sent yet.
  bool awaits_room_ = false;  // The socket's send buffer is full.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_RESP_LINK_H_
