// RespPeer: blocking calls to a storage node, a Redis server or a Redis cluster.
//
// It keeps no map of a cluster's slots, and follows redirections instead. A server that hangs delays
// one call by the limits of RedisConnection; later calls fail quickly until it answers again.
// Thread: one, which must have SIGPIPE blocked.
#ifndef KVASIR_STORE_REDIS_RESP_PEER_H_
#define KVASIR_STORE_REDIS_RESP_PEER_H_

#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "store/redis/redis_connection.h"

namespace kvasir {

// Returns a buffer that shares the first `bytes` of `pages`. Buffers are allocated in whole pages,
// but Call::block and Call::place need the exact size.
inline std::shared_ptr<const BlockBuffer> ExactBuffer(const BlockBuffer& pages, size_t bytes) {
  return std::make_shared<BlockBuffer>(std::span(pages.bytes().data(), bytes),
                                       std::make_shared<BlockBuffer>(pages.Share()));
}

class RespPeer {
 public:
  // One command and its reply. The command is `words`, then `value` or `block` if one is set, and
  // then `last_words`.
  struct Call {
    RespPeer* peer = nullptr;  // Must be set. The calls of one Run may have different peers.
    std::vector<std::string> words;
    std::shared_ptr<const std::string> value = nullptr;  // A large argument, which is not copied.
    std::vector<std::string> last_words = {};
    // Where to send it. With an empty host, any of the peer's servers. Run sets it to the server
    // that has replied, and empties it if none has.
    ServerAddress server = {};
    RespReply reply = {};  // Run sets it. It is an error also if no reply came.
    std::shared_ptr<const BlockBuffer> block = nullptr;  // As `value`, for a KV block.
    // If the reply is a string of exactly this buffer's size, it is received into this buffer.
    std::shared_ptr<const BlockBuffer> place = nullptr;

    bool failed() const { return reply.type == RespReply::Type::kError; }
  };

  // Creates a peer: OverTcp, or a stand-in for tests.
  using Open = std::function<std::unique_ptr<RespPeer>(const Url&, const StoreAccess&)>;

  RespPeer(Url url, StoreAccess access);
  virtual ~RespPeer() = default;
  static std::unique_ptr<RespPeer> OverTcp(const Url& url, const StoreAccess& access) {
    return std::make_unique<RespPeer>(url, access);
  }

  // Sends all calls at once, and waits for their replies.
  static void Run(std::span<Call> calls);
  // Runs one command. An error reply becomes an error.
  StatusOr<RespReply> Ask(std::vector<std::string> words, const ServerAddress& server = {});
  // Returns the servers that together have all keys: the masters of a cluster, or else the servers
  // in the URL.
  StatusOr<std::vector<ServerAddress>> Masters();

  bool is_node() const { return IsStorageNode(url_); }

 private:
  // Does the work of Run, for the calls of any peers. The simulation overrides it with its own
  // network.
  virtual void Exchange(std::span<Call> calls);
  RedisConnection& ConnectionFor(Call& call);
  bool Redirect(Call& call);

  const Url url_;
  const StoreAccess access_;
  bool is_cluster_;
  std::map<ServerAddress, RedisConnection> connections_;
  size_t next_seed_ = 0;  // Chooses among the URL's servers in turn, while no connection works.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_RESP_PEER_H_
