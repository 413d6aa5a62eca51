// NodeServer: a storage node: one port, behind which any number of servers keep KV blocks.
//
// It accepts connections and gives each a NodeSession. Connections that have not logged in are limited
// apart from the others, and the oldest gives way to a new one. So they cannot lock a server out.
// Thread: one does all the work, and the disk has its own. Any thread may call the methods.
#ifndef KVASIR_STORE_NODE_NODE_SERVER_H_
#define KVASIR_STORE_NODE_NODE_SERVER_H_

#include <poll.h>

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <string>
#include <thread>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/socket_address.h"
#include "store/disk/disk_store.h"
#include "store/node/node_blocks.h"
#include "store/node/node_session.h"
#include "store/node/node_storage.h"

namespace kvasir {

class NodeServer final : public NodeStorage {
 public:
  struct Options {
    ServerAddress listen;  // Port 0: any free one.
    uint64_t memory_bytes = 0;
    bool evict_by_uses = false;  // From memory; else by time.
    NodeDoor door;
    bool in_cluster = false;  // As in NodeBlocks.
    std::function<void(const std::string& line)> log = nullptr;
  };

  // `disk` has the codec BlockCodec::ForNode(); nullptr: blocks are only in memory. An error names
  // the option of `kvasir store` that is wrong.
  static StatusOr<std::unique_ptr<NodeServer>> Open(const Options& options,
                                                    std::unique_ptr<DiskStore> disk);
  // Closes all connections, and writes what the disk has not written yet.
  ~NodeServer() override;

  uint16_t port() const { return listener_.port; }
  // Whether only this machine can connect.
  bool is_loopback() const { return listener_.is_loopback; }
  NodeNumbers numbers() const;
  // What keeps blocks from being saved on the disk; empty: nothing.
  std::string problem() const;

  void WithBlocks(const std::function<void(NodeBlocks&)>& job) override;
  const DiskStore* disk() const override { return blocks_.disk(); }

 private:
  struct Client {
    std::unique_ptr<NodeSession> session;
    TimeUs due_at = 0;
  };

  NodeServer(const Options& options, Listener listener, BlockMemory memory,
             std::unique_ptr<DiskStore> disk);

  void Run();
  void Accept(TimeUs now);
  void WaitForEvents();
  void LogRefusals(TimeUs now);
  void Publish();
  void RunJobs();

  const NodeDoor door_;
  const std::function<void(const std::string& line)> log_;
  const Descriptor wake_;  // An eventfd.
  const Listener listener_;
  std::atomic<bool> stopping_{false};

  // Only the node's thread uses these.
  NodeBlocks blocks_;
  std::vector<Client> clients_;  // The oldest first.
  TimeUs accept_at_ = 0;         // When to accept connections; kNever: when poll says so.
  uint64_t logged_refusals_ = 0;
  TimeUs log_at_ = 0;

  mutable Mutex mutex_;
  NodeNumbers numbers_ KV_GUARDED_BY(mutex_);
  std::vector<std::packaged_task<void(NodeBlocks&)>> jobs_ KV_GUARDED_BY(mutex_);

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_SERVER_H_
