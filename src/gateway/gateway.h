// Gateway: a Redis-compatible port over storage nodes (docs/GATEWAY.md). Each client has a thread.
// Thread: any. SIGPIPE must be ignored.
#ifndef KVASIR_GATEWAY_GATEWAY_H_
#define KVASIR_GATEWAY_GATEWAY_H_

#include <future>
#include <thread>

#include "base/lru_cache.h"
#include "gateway/client_link.h"
#include "gateway/node_values.h"
#include "gateway/transit_memory.h"
#include "store/node/node_server.h"

namespace kvasir {

class Gateway {
 public:
  struct Options {
    NodeValues::Options values;  // Without `allocate`.
    size_t transit_bytes = size_t{1} << 30;
    // Inside a node, unread replies hold the node's memory. This counts how often it had no room.
    std::function<uint64_t()> node_refusal_count = [] { return uint64_t{0}; };
  };
  // What EXISTS has told a client that cannot take a miss afterwards (session.cc).
  struct Promise {
    size_t bytes = 0;
    int count = 0;  // Answers that no GET has followed yet, on whichever connection.
    std::weak_ptr<const void> asker = {};
  };
  struct Shared {
    NodeValues values;
    const NodeDoor door;
    const std::function<uint64_t()> refusal_count;  // As in ClientLink::Holdings.
    std::atomic<uint64_t> hits = 0, misses = 0, sent_bytes = 0, stored_bytes = 0, failures = 0,
                          refused_logins = 0, closed_connections = 0, slow_clients = 0;
    std::atomic<TimeUs> may_log_at = 0;
    Mutex mutex = {};
    LruCache<BlockHash, Promise> promises KV_GUARDED_BY(mutex){size_t{1} << 16};
  };
  struct Client {
    const int socket;
    Shared& shared;
    ClientLink link{socket, shared.door.tls.get()};
    const Replaceable<std::string> password = {};
    std::future<void> done = {};  // Its destructor waits for the thread.

    bool is_logged_in() const {
      return IsAcceptedPassword(password.get(), shared.door.passwords.get());
    }
  };

  static StatusOr<std::unique_ptr<Gateway>> Open(Listener listener, const NodeDoor& door,
                                                 Options options);

  void ProbeNodes(bool all) { shared_.values.Probe(all); }
  std::string Metrics();

 private:
  Gateway(Listener listener, const NodeDoor& door, const NodeValues::Options& values,
          const std::function<uint64_t()>& refusal_count)
      : listener_(std::move(listener)), shared_{NodeValues(values), door, refusal_count} {}

  void Run(const std::stop_token& stop);
  void Admit(int socket);

  const Listener listener_;
  Shared shared_;
  std::list<std::unique_ptr<Client>> clients_;  // The oldest first.
  std::atomic<size_t> client_count_ = 0;
  std::jthread thread_{[this](const std::stop_token& stop) { Run(stop); }};
};

void ServeRedisClient(Gateway::Client& client);    // Until the connection ends.
Gateway::Options GatewayInside(NodeServer& node);  // For a gateway in the node's process.

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_GATEWAY_H_
