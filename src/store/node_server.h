// NodeServer: a storage node: KV blocks of any number of engines, in memory and on a disk.
//
// Engines seal blocks before they send them (store/block_codec.h), so the node knows neither models
// nor keys. Each block is in memory only once: the table, the disk and the transfers in flight
// share it. Blocks that were evicted from memory are read from the disk again.
//
// The node disconnects engines that break the protocol (store/node_message.h) or do not read what
// they asked for. But the transport itself trusts its peers: over TCP, UCX lets a peer write to any
// address of this process. So the port must be reachable by trusted machines only.
// Thread: one does all the work, and the disk has its own. Any thread may call the methods.
#ifndef KVASIR_STORE_NODE_SERVER_H_
#define KVASIR_STORE_NODE_SERVER_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <string>
#include <thread>
#include <unordered_map>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/node_message.h"
#include "store/node_table.h"
#include "store/node_wire.h"

namespace kvasir {

// Totals since the start, and what there is now.
struct NodeNumbers {
  uint64_t connections = 0;  // Now.
  uint64_t blocks = 0;       // This and the next two refer to memory.
  uint64_t bytes = 0;
  uint64_t limit_bytes = 0;
  uint64_t evicted_blocks = 0;  // From memory.
  uint64_t sent_blocks = 0;
  uint64_t sent_bytes = 0;
  uint64_t missing_blocks = 0;  // Asked for, and not there or too late.
  uint64_t stored_blocks = 0;
  uint64_t repaired_blocks = 0;  // Those of them that another node had and this one lacked.
  uint64_t stored_bytes = 0;
  uint64_t refused_blocks = 0;      // Offered, and there was no memory, or they were damaged.
  uint64_t not_written_blocks = 0;  // Evicted from memory before the disk took them.
  uint64_t closed_connections = 0;  // Because the engine broke a rule or did not read.
  StoreNumbers disk;
};

class NodeServer {
 public:
  struct Options {
    ServerAddress listen;
    uint64_t memory_bytes = 0;
    bool evict_by_uses = false;  // From memory; else by time.
    size_t max_connections = 1024;
  };

  // `disk` has the codec BlockCodec::ForNode(); nullptr: blocks are only in memory. An error names
  // the option of `kvasir store` that is wrong.
  static StatusOr<std::unique_ptr<NodeServer>> Open(const Options& options,
                                                    std::unique_ptr<BlockStore> disk);
  // Closes all connections, and writes what the disk has not written yet.
  ~NodeServer();

  uint16_t port() const { return port_; }
  NodeNumbers numbers() const;
  // What keeps blocks from being saved on the disk; empty: nothing.
  std::string problem() const;

 private:
  // A kLoad. Its blocks are sent in order, each as soon as it is in memory.
  struct Loading {
    NodeMessage request;
    TimeUs deadline = 0;
    bool started = false;
    std::vector<std::optional<BlockBuffer>> blocks;
    size_t next = 0;           // To send.
    size_t end = 0;            // The blocks from here on are missing.
    uint64_t disk_ticket = 0;  // 0: the disk was not asked.
  };
  struct Receiving {
    NodeMessage offer;
    bool dropped = false;  // kDropRoot came meanwhile.
  };
  struct Client {
    bool greeted = false;
    TimeUs moved_at = 0;  // When a transfer last ended, or the first began.
    uint32_t sending = 0;
    size_t sending_bytes = 0;
    size_t sending_limit = 0;
    TimeUs busy_since = 0;  // Since then the connection has moved `busy_bytes`.
    size_t busy_bytes = 0;
    std::deque<Loading> loadings;
    std::unordered_map<uint64_t, Receiving> receiving;  // By the id of the kOffer.
  };
  struct DiskFinding {
    uint64_t peer = 0;
    NodeMessage reply;
    TimeUs deadline = 0;
  };
  struct DiskLoading {
    uint64_t peer = 0;
    BlockHash root;
    std::vector<size_t> indices;  // The blocks' positions in the kLoad message.
    bool dropped = false;         // kDropRoot came meanwhile.
  };

  NodeServer(const Options& options, std::unique_ptr<NodeWire> wire, BlockMemory memory,
             std::unique_ptr<BlockStore> disk);

  void Run();
  void WaitForEvents();
  void Publish();

  void TakeEvent(NodeWire::Event event);
  bool TakeMessage(uint64_t peer, Client* client, NodeMessage message);
  void Expel(uint64_t peer);
  void ExpelTheStuck();

  void Find(uint64_t peer, const NodeMessage& request);
  void DropRoot(const BlockHash& root);
  bool TakeOffer(uint64_t peer, Client* client, NodeMessage offer);
  void EndOffer(NodeWire::Event event, Client* client);
  void Reply(uint64_t peer, NodeMessage::Kind kind, uint64_t id, size_t number);
  void WriteToDisk();

  void StartLoading(uint64_t peer, Loading* loading);
  void SendBlocks(uint64_t peer, Client* client);
  void EndBlock(const NodeWire::Event& event, Client* client);
  void TakeDiskReplies();
  void TakeFromDisk(StoreLoad load);

  const BlockCodec codec_ = BlockCodec::ForNode();
  const Descriptor wake_;  // An eventfd.
  const std::unique_ptr<NodeWire> wire_;
  const uint16_t port_;
  const std::unique_ptr<BlockStore> disk_;
  // Bytes of blocks that the disk has not written yet. Shared with their buffers.
  const std::shared_ptr<std::atomic<size_t>> writing_bytes_;
  std::atomic<bool> stopping_{false};

  // Only the node's thread uses these.
  NodeTable table_;
  TimeUs now_ = 0;
  std::unordered_map<uint64_t, Client> clients_;
  std::deque<NodeMessage> unwritten_;  // Offers whose blocks the disk has not got yet.
  uint64_t next_ticket_ = 1;
  std::unordered_map<uint64_t, DiskFinding> disk_findings_;
  std::unordered_map<uint64_t, DiskLoading> disk_loadings_;
  NodeNumbers totals_;

  mutable Mutex mutex_;
  NodeNumbers numbers_ KV_GUARDED_BY(mutex_);

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_SERVER_H_
