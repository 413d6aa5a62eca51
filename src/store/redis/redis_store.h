// RedisStore: KV blocks in a Redis or Valkey server, in a cluster of them, or in a storage node.
//
// In Redis, each block is one value, sealed by the codec, under
//
//   kvasir:{RUN}:ROOT:NAME
//
// All three are names from the codec, in hexadecimal. NAME is the block's. RUN is the name of the
// run's first block, and ROOT the root's, both cut to 16 digits. Redis hashes only the part in
// braces, so a run is on one server of a cluster. Every command has one key, so it also works while
// the key's slot is moving. The servers evict by themselves by any policy but noeviction: a key expires
// 30 days after its last use. For each of its owners (store/root_owners.h), a root has the key
//
//   kvasir:{ROOT}:OWNER:owns-ROOT
//
// in which the last ROOT is not cut. It is written again whenever a block of the root is stored or found.
// A storage node has keys and commands of its own (store/node/node_protocol.h).
//
// The store always answers, even if servers fail. A block that does not arrive in time is missing,
// and a block that cannot be sent soon is dropped.
// Thread: as store/block_store.h says.
#ifndef KVASIR_STORE_REDIS_REDIS_STORE_H_
#define KVASIR_STORE_REDIS_REDIS_STORE_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "store/block_codec.h"
#include "store/node_paces.h"
#include "store/redis/redis_connection.h"
#include "store/threaded_store.h"

namespace kvasir {

class RedisStore final : public ThreadedStore {
 public:
  // Connects, which takes a few seconds if a server does not answer. The options say when it fails.
  static StatusOr<std::unique_ptr<RedisStore>> Open(const RemoteStoreOptions& options,
                                                    const BlockCodec& codec);
  ~RedisStore() override { Stop(); }

  bool is_sharded() const override { return is_sharded_; }
  void NoteMissedCopies(uint64_t count) override { missed_copies_ += count; }

 private:
  struct Node {
    Node(const Url& url, const ServerAddress& address, const StoreAccess& access)
        : connection(url, address, access) {}
    RedisConnection connection;
    NodePaces::NodeId id = 0;
    bool is_master = false;  // Has slots, or is the only server.
    std::string refusal;     // Why the server does not store blocks; empty if it does.
    uint32_t stored_since_refusal = 0;
    std::string find_refusal;  // Likewise for these three.
    std::string load_refusal;
    std::string renewal_refusal;
    uint64_t lost_writes_count = 0;  // That of the connection, when it last stored a block.
  };
  struct Finding {
    StoreReplies::Found found;
    BlockHash root;
    std::optional<BlockHash> member;
    uint32_t group_count = 1;
    size_t awaited = 1;  // Replies, and one more until all questions are sent.

    // Keys are counted through the groups of each block.
    void NoteHeld(size_t key) {
      found.groups[key / group_count] |= static_cast<uint8_t>(1 << key % group_count);
    }
  };
  struct Loading {
    StoreLoad load;
    std::vector<std::span<std::byte>> places;  // One a block; all are empty after the return.
    std::vector<bool> here;                    // [block]
    size_t awaited = 0;                        // Replies.
    bool returned = false;
    NodePaces::NodeId master = 0;  // 0: its pace is not measured.
    NodePaces::Ended pace = {};
  };
  // The deletion of the keys of a dropped root on all masters.
  struct Sweep {
    Drop drop;
    size_t awaited = 0;  // Replies, and one more until its scan ends.
    bool failed = false;
    std::string refusal = {};
    // The root's notes go after its blocks, so that other clears find the root until then.
    std::vector<std::pair<ServerAddress, std::string>> own_notes = {};
  };
  // By the short name of the root.
  using Sweeps = std::multimap<std::string, std::shared_ptr<Sweep>, std::less<>>;
  // SCAN visits all keys whatever it looks for, so one scan serves all sweeps that have waited.
  struct SharedScan {
    Sweeps sweeps;
    std::string pattern;
    size_t awaited = 0;  // Replies.
  };

  // The search for ownerless roots on all masters. It lists the blocks and then their notes, because
  // a note is written before its block.
  struct Search {
    std::shared_ptr<OwnerlessSearch> asked;
    // By the short name of a root with blocks. They are sets, because SCAN may repeat a key.
    std::map<std::string, std::set<std::string>> owners = {};
    bool lists_notes = false;
    size_t awaited = 0;  // Replies.
    bool failed = false;
  };

  RedisStore(const RemoteStoreOptions& options, const BlockCodec& codec, const Url& url);

  // Everything below runs on the store's thread.
  Condition Turn(TimeUs now) override;
  void EndPauses() override;
  TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) override;
  Condition condition() const;
  void TendNode(Node* node);
  void TellClearsOfOthers();
  void ReportSlowMasters(TimeUs now);

  void Take(const StoreFind& find, TimeUs now) override;
  void Take(StoreLoad load, TimeUs now) override;
  void TakeRecall(uint64_t ticket) override;
  void Take(StoreOffer offer, TimeUs now) override;
  void Take(const StoreErase& erase, TimeUs now) override;
  void FindInRedis(const StoreFind& find, const std::shared_ptr<Finding>& finding);
  void AskForKey(const std::string& key, size_t index, bool renew,
                 const std::shared_ptr<Finding>& finding, const std::string& renewal_error = "");
  void FindInNode(const StoreFind& find, const std::shared_ptr<Finding>& finding);
  void EndQuestion(Finding* finding);
  void NoteRead(std::string Node::*refusal, Node* node, const RespReply& reply);
  void EndGet(const std::shared_ptr<Loading>& loading, uint32_t index, const std::string& key,
              const RespReply& reply);
  void ReturnLoad(const std::shared_ptr<Loading>& loading);
  void EndSet(const std::string& key, size_t bytes, const RespReply& reply);

  void NoteOwners(const BlockHash& root, const std::optional<BlockHash>& member);
  void NoteOwner(const std::string& root, const std::string& owner);
  std::string KeyStart(const BlockHash& root, const BlockHash& run) const;
  Node* NodeAt(const ServerAddress& address);
  Node* OwnerOf(std::string_view key) const;
  void Send(Node* node, RedisCommand command, bool urgent);
  void EndCommand(RedisConnection::Ended ended);
  void ReadMap(TimeUs now);
  void AdoptMap(const ServerAddress& from, const RespReply& reply);
  void BeginDrop(const Drop& drop) override;
  void DropInNode(const std::shared_ptr<Sweep>& sweep, uint32_t slices_left);
  void BeginScan();
  void Scan(const ServerAddress& address, const std::string& cursor);
  void SweepKey(const ServerAddress& address, const std::string& key);
  void EndScan();
  void FailSweep(Sweep& sweep, const ServerAddress& address, const RespReply& reply) const;
  void Unlink(const std::shared_ptr<Sweep>& sweep, const ServerAddress& address,
              const std::string& key);
  void UnlinkLateWrites(const std::shared_ptr<Sweep>& sweep);
  void EndSweep(const std::shared_ptr<Sweep>& sweep);
  void SendForSweep(const std::shared_ptr<Sweep>& sweep, const ServerAddress& address,
                    const std::vector<std::string>& arguments,
                    const std::function<bool(const RespReply& reply)>& take);
  void BeginSearch(const std::shared_ptr<OwnerlessSearch>& asked) override;
  void SearchNode(const std::weak_ptr<OwnerlessSearch>& awaited, uint64_t number);
  void SearchMasters(const std::shared_ptr<Search>& search);
  void SearchPage(const std::shared_ptr<Search>& search, const ServerAddress& address,
                  const std::string& cursor);
  static void NoteFoundKey(Search& search, std::string_view key);

  const Url url_;
  const StoreAccess access_;
  const bool is_node_;
  std::atomic<uint64_t> missed_copies_{0};  // That the node has not been told.
  std::atomic<bool> is_sharded_{false};     // It has several masters.

  std::map<ServerAddress, Node> nodes_;
  std::vector<Node*> owners_;  // One for each slot of a cluster; nullptr: unknown.
  std::vector<RedisConnection::Ended> ended_;
  std::vector<std::shared_ptr<Loading>> loadings_;
  NodePaces paces_;
  NodePaces::NodeId last_node_id_ = 0;
  uint64_t load_count_ = 0;
  Sweeps waiting_sweeps_;
  SharedScan scan_;  // It has no sweeps unless it runs.
  uint64_t search_count_ = 0;
  bool told_clears_of_others_ = false;
  bool told_of_no_expiry_ = false;

  // The map of the cluster. A single server is a master that has all slots.
  bool is_cluster_;
  bool map_known_;
  bool map_old_;
  bool map_asked_ = false;
  TimeUs map_next_at_ = 0;
  ServerAddress map_source_;
  std::string map_problem_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_REDIS_REDIS_STORE_H_
