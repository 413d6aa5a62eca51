// RedisStore: KV blocks in a Redis or Valkey server, or in a cluster of them.
//
// Each block is one value, sealed by the codec, under
//
//   kvasir:{RUN}:ROOT:NAME
//
// All three are names from the codec, in hexadecimal. NAME is the block's. RUN is the name of the
// run's first block, and ROOT the root's, both cut to 16 digits. Redis hashes only the part in
// braces, so a run is on one server of a cluster, and one command finds which blocks are held. The
// servers evict by themselves (maxmemory-policy allkeys-lru or allkeys-lfu).
//
// One thread of low priority does all the work. The store always answers, even if servers fail. A
// block that does not arrive in time is missing, and a block that cannot be sent soon is dropped.
// Thread: as store/block_store.h says.
#ifndef KVASIR_STORE_REDIS_STORE_H_
#define KVASIR_STORE_REDIS_STORE_H_

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <thread>
#include <variant>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/redis_connection.h"

namespace kvasir {

class RedisStore : public BlockStore {
 public:
  struct Options {
    std::string url;  // See ParseRedisUrl.
    // Gets a line when a problem begins and when it is over. Called on the store's thread. Not
    // empty.
    std::function<void(const std::string& line)> log;
    bool may_be_down = false;  // Open then succeeds without a server; problem() says why.
  };

  // Connects, which takes a few seconds if a server does not answer. Fails if no server can be used.
  static StatusOr<std::unique_ptr<RedisStore>> Open(Options options, const BlockCodec& codec);
  // Takes up to a second, in which offered blocks are still sent.
  ~RedisStore() override;

  Kind kind() const override { return Kind::kRemote; }
  void Find(StoreFind find) override;
  void Load(StoreLoad load) override;
  void Offer(StoreOffer offer) override;
  void Poll(StoreReplies* replies) override;
  void DropRoot(const BlockHash& root) override;
  StoreNumbers numbers() const override;
  std::string problem() const override;

 private:
  using Message = std::variant<StoreFind, StoreLoad, StoreOffer, BlockHash>;  // The last: DropRoot.

  struct Node {
    Node(const Url& url, const ServerAddress& address) : connection(url, address) {}
    RedisConnection connection;
    bool is_master = false;  // Has slots, or is the only server.
    std::string refusal;     // Why the server does not store blocks; empty if it does.
    uint32_t stored_since_refusal = 0;
  };
  struct Finding {
    StoreReplies::Found found;
    size_t runs_left = 0;
  };
  struct Loading {
    StoreLoad load;
    std::vector<std::span<std::byte>> places;  // One a block; all are empty after the return.
    bool returned = false;
  };

  RedisStore(Options options, const BlockCodec& codec, const Url& url);
  void Post(Message message);

  // Everything below runs on the store's thread.
  void Run();
  void Turn(TimeUs now);
  void WaitForEvents(TimeUs now);
  void Publish();

  void Take(const StoreFind& find, TimeUs now);
  void Take(StoreLoad load, TimeUs now);
  void Take(StoreOffer offer, TimeUs now);
  void Take(const BlockHash& dropped_root, TimeUs now);
  void AnswerFind(Finding* finding);
  void EndGet(const std::shared_ptr<Loading>& loading, uint32_t index, const std::string& key,
              const RespReply& reply);
  void ReturnLoad(const std::shared_ptr<Loading>& loading);
  void EndSet(const std::string& key, size_t bytes, const RespReply& reply);

  std::string KeyStart(const BlockHash& root, const BlockHash& run) const;
  Node* NodeAt(const ServerAddress& address);
  Node* OwnerOf(std::string_view key) const;
  void Send(Node* node, RedisCommand command, bool urgent);
  void EndCommand(RedisConnection::Ended ended);
  void ReadMap(TimeUs now);
  void AdoptMap(const ServerAddress& from, const RespReply& reply);
  void SweepRoots(TimeUs now);
  void Scan(const ServerAddress& address, const std::string& cursor);

  const Options options_;
  const BlockCodec codec_;
  const Url url_;
  const Descriptor wake_;  // An eventfd.

  std::map<ServerAddress, Node> nodes_;
  std::vector<Node*> owners_;  // One for each slot of a cluster; nullptr: unknown.
  std::vector<RedisConnection::Ended> ended_;
  std::vector<std::shared_ptr<Loading>> loadings_;
  StoreReplies new_replies_;  // Publish hands these replies and totals_ to other threads.
  StoreNumbers totals_;
  bool was_usable_ = false;
  bool problem_logged_ = false;

  // The map of the cluster. A single server is a master that has all slots.
  bool is_cluster_;
  bool map_known_;
  bool map_old_;
  bool map_asked_ = false;
  TimeUs map_next_at_ = 0;
  ServerAddress map_source_;
  std::string map_problem_;

  std::deque<std::string> dropped_roots_;  // Patterns of keys to remove; the first is being done.
  uint32_t scans_ = 0;                     // Servers that are still searched for them.
  bool scan_failed_ = false;
  TimeUs scan_next_at_ = 0;

  mutable Mutex mutex_;
  // Needs no limit: loads and offers hold buffers, of which there are few.
  std::vector<Message> inbox_ KV_GUARDED_BY(mutex_);
  bool closing_ KV_GUARDED_BY(mutex_) = false;
  CondVar settled_changed_;
  bool settled_ KV_GUARDED_BY(mutex_) = false;  // Every server was tried.
  bool usable_ KV_GUARDED_BY(mutex_) = false;
  StoreReplies replies_ KV_GUARDED_BY(mutex_);
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);
  std::string problem_ KV_GUARDED_BY(mutex_);

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_STORE_H_
