// Gateway: a Redis-compatible port over storage nodes (docs/GATEWAY.md). Each client has a thread.
// Thread: any. SIGPIPE must be ignored.
#ifndef KVASIR_GATEWAY_GATEWAY_H_
#define KVASIR_GATEWAY_GATEWAY_H_

#include <future>
#include <thread>

#include "base/lru_cache.h"
#include "gateway/client_link.h"
#include "gateway/node_values.h"
#include "store/node/node_server.h"

namespace kvasir {

class Gateway {
 public:
  // What EXISTS has told a client that cannot take a miss afterwards (session.cc).
  struct Promise {
    size_t bytes = 0;
    int count = 0;  // Answers that no GET has followed yet, on whichever connection.
    std::weak_ptr<const void> asker = {};
  };
  struct Shared {
    NodeValues values;
    const NodeDoor door;
    std::atomic<uint64_t> hits = 0, misses = 0, sent_bytes = 0, stored_bytes = 0, failures = 0,
                          refused_logins = 0, closed_connections = 0;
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

  Gateway(Listener listener, const NodeDoor& door, const NodeValues::Options& values)
      : listener_(std::move(listener)), shared_{NodeValues(values), door} {}

  void ProbeNodes(bool all) { shared_.values.Probe(all); }
  std::string Metrics();

 private:
  void Run(const std::stop_token& stop);
  void Admit(int socket);

  const Listener listener_;
  Shared shared_;
  std::list<std::unique_ptr<Client>> clients_;  // The oldest first.
  std::atomic<size_t> client_count_ = 0;
  std::jthread thread_{[this](const std::stop_token& stop) { Run(stop); }};
};

void ServeRedisClient(Gateway::Client& client);      // Until the connection ends.
NodeValues::Options ValuesInside(NodeServer& node);  // For a gateway in the node's process.

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_GATEWAY_H_
