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

// Shares the memory of `pages` as a buffer of that size, as calls take it.
inline std::shared_ptr<const BlockBuffer> ExactBuffer(const BlockBuffer& pages, size_t bytes) {
  return std::make_shared<BlockBuffer>(std::span(pages.bytes().data(), bytes),
                                       std::make_shared<BlockBuffer>(pages.Share()));
}

class RespPeer {
 public:
  struct Call {
    RespPeer* peer = nullptr;
    std::vector<std::string> words;
    std::shared_ptr<const std::string> value = nullptr;  // An argument after `words`,
    std::vector<std::string> last_words = {};            // and those after it.
    ServerAddress server = {};                           // Without a host: any of the peer's.
    RespReply reply = {};                                // An error also if there was no reply.
    std::shared_ptr<const BlockBuffer> block = nullptr;  // In place of `value`.
    std::shared_ptr<const BlockBuffer> place = nullptr;  // Gets a reply of exactly its size.

    bool failed() const { return reply.type == RespReply::Type::kError; }
  };

  using Open = std::function<std::unique_ptr<RespPeer>(const Url&, const StoreAccess&)>;

  RespPeer(Url url, StoreAccess access);
  virtual ~RespPeer() = default;
  static std::unique_ptr<RespPeer> OverTcp(const Url& url, const StoreAccess& access) {
    return std::make_unique<RespPeer>(url, access);
  }

  // Sends all calls at once, and waits for their replies.
  static void Run(std::span<Call> calls);
  StatusOr<RespReply> Ask(std::vector<std::string> words, const ServerAddress& server = {});
  // The servers that together have all keys.
  StatusOr<std::vector<ServerAddress>> Masters();

  bool is_node() const { return IsStorageNode(url_); }

 private:
  // Carries the calls of all peers on this one's network. The simulation has another network.
  virtual void Exchange(std::span<Call> calls);
  RedisConnection& ConnectionFor(Call& call);
  bool Redirect(Call& call);

  const Url url_;
  const StoreAccess access_;
  bool is_cluster_;
  std::map<ServerAddress, RedisConnection> connections_;
  size_t next_seed_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_RESP_PEER_H_
