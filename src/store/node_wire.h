// NodeWire: connections between engines and storage nodes, by UCX.
//
// Messages are texts. A block is sent in parts, and only to a peer that expects it. Each part is put
// into its place as soon as it is here. The same code uses TCP, or RDMA if the environment says so
// (UCX_TLS, UCX_NET_DEVICES).
//
// The caller gives the buffer of a block to NodeWire, and gets it back in an event when the
// transfer has ended. So a late transfer never writes into memory that has been reused.
//
// UCX is loaded when the first NodeWire is created, because loading it would cost every command
// several milliseconds. The signal handlers that it installs are removed.
// Thread: one at a time.
#ifndef KVASIR_STORE_NODE_WIRE_H_
#define KVASIR_STORE_NODE_WIRE_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "io/url.h"
#include "store/block_buffers.h"

namespace kvasir {

class NodeWire {
 public:
  struct Event {
    enum class Type : uint8_t {
      kOpened,    // A new peer has connected.
      kMessage,   // `text` came.
      kReceived,  // An Expect has ended.
      kSent,      // A SendBlock has ended.
      kLost,      // The connection has ended; `text` says why.
    };
    Type type = Type::kMessage;
    uint64_t peer = 0;  // The connection. Numbers are not used again.
    // For kReceived and kSent:
    uint64_t block = 0;
    size_t bytes = 0;
    bool good = false;                  // The whole block was transferred.
    std::optional<BlockBuffer> buffer;  // Returned to the caller.
    std::string text;
  };

  // Connect is for the clients of a node, Listen for the node itself. Both look up names in
  // `address`, which may take seconds.
  static StatusOr<std::unique_ptr<NodeWire>> Connect(const ServerAddress& address);
  // Refuses connections while there are `max_peers`. Port 0: any free one.
  static StatusOr<std::unique_ptr<NodeWire>> Listen(const ServerAddress& address, size_t max_peers);
  ~NodeWire();

  uint64_t server() const;  // The peer that Connect connects to.
  uint16_t port() const;    // The listening port.

  // All of these may be called for a peer that was lost. The transfer then fails.
  void Send(uint64_t peer, std::string text);
  // Memory of messages that the peer has not taken yet.
  size_t unsent_bytes(uint64_t peer) const;
  void SendBlock(uint64_t peer, uint64_t block, BlockBuffer buffer, size_t bytes);
  // Takes the block that the peer sends under this number. Blocks that are not expected are ignored.
  // REQUIRES: `buffer` has room, and no block of the peer is expected under this number.
  void Expect(uint64_t peer, uint64_t block, BlockBuffer buffer, size_t bytes);
  // Cancels an Expect. Its event follows soon.
  void Refuse(uint64_t peer, uint64_t block);
  // Ends a connection. Its transfers end soon, without success.
  void Close(uint64_t peer);

  // How many messages and parts of blocks have come, and how many parts were sent. While it grows, the
  // peers are alive.
  uint64_t moved() const;

  // Does what can be done without waiting, and adds what happened.
  void Poll(std::vector<Event>* events);
  // True if there is nothing to do until descriptor() is readable. If false, call Poll again.
  bool Rest();
  int descriptor() const;

  // Closes everything, and adds the ends of all transfers. No other call may follow.
  void End(std::vector<Event>* events);

 private:
  struct State;
  explicit NodeWire(std::unique_ptr<State> state);
  static StatusOr<std::unique_ptr<NodeWire>> Create(const std::string& device);

  std::unique_ptr<State> state_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_WIRE_H_
