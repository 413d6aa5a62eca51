// NodeStore: KV blocks in the memory and on the disk of a storage node (`kvasir store`).
//
// It talks to one node (store/node_message.h) through one connection, which it opens again whenever
// it is lost. If the node does not answer for two seconds, the connection counts as lost.
//
// One thread of low priority does all the work. The store always answers, even if the node fails. A
// block that does not arrive in time is missing, and a block that cannot be sent soon is dropped.
// Thread: as store/block_store.h says.
#ifndef KVASIR_STORE_NODE_STORE_H_
#define KVASIR_STORE_NODE_STORE_H_

#include <cstddef>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <thread>
#include <unordered_map>
#include <variant>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/node_message.h"
#include "store/node_wire.h"

namespace kvasir {

class NodeStore final : public BlockStore {
 public:
  struct Options {
    std::string address;  // HOST[:PORT]
    // Gets a line when a problem begins and when it is over. Called on the store's thread. Not
    // empty.
    std::function<void(const std::string& line)> log;
    bool may_be_down = false;  // Open then succeeds without a node; problem() says why.
  };

  // Connects, which takes a few seconds if the node does not answer. Fails if it cannot be used.
  static StatusOr<std::unique_ptr<NodeStore>> Open(Options options, const BlockCodec& codec);
  // Takes up to a second, in which offered blocks are still sent.
  ~NodeStore() override;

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

  struct Finding {
    uint64_t ticket = 0;
    size_t names = 0;  // Summed over all groups.
    uint32_t group_count = 1;
  };
  struct Loading {
    std::optional<StoreLoad> load;  // nullopt: it was returned, and the node has not answered yet.
    std::vector<bool> here;         // [block]
    size_t end = 0;                 // The blocks from here on are not awaited.
    size_t coming = 0;              // Blocks in flight; NodeWire holds their buffers.
    bool answered = false;
  };
  struct Waiting {
    StoreOffer offer;
    TimeUs send_by = 0;
  };
  struct Offered {
    std::optional<StoreOffer> offer;  // nullopt: the block is on its way, or there.
    BlockHash stored_name;
    size_t bytes = 0;
  };

  NodeStore(Options options, const BlockCodec& codec, const ServerAddress& address);
  void Post(Message message);

  // Everything below runs on the store's thread.
  void Run();
  void Turn(TimeUs now);
  void WaitForEvents(TimeUs now);
  void Publish();

  void Connect(TimeUs now);
  void Lose(TimeUs now);
  bool IsOwedAnswer() const;

  void Take(const StoreFind& find, TimeUs now);
  void Take(StoreLoad load, TimeUs now);
  void Take(StoreOffer offer, TimeUs now);
  void Take(const BlockHash& dropped_root, TimeUs now);
  void SendOffers(TimeUs now);

  void TakeEvent(NodeWire::Event event);
  void TakeMessage(const NodeMessage& message);
  void AnswerFind(const Finding& finding, const std::string& held, bool failed);
  void SendOffered(uint64_t id, Offered* offered);
  void EndBlock(NodeWire::Event event);
  void Shorten(uint64_t id, Loading* loading, size_t end);
  void ReturnIfDone(Loading* loading);

  const Options options_;
  const BlockCodec codec_;
  const ServerAddress address_;
  const Descriptor wake_;  // An eventfd.

  std::unique_ptr<NodeWire> wire_;  // nullptr: there is a pause before the next attempt.
  bool ready_ = false;              // The node has answered on this connection.
  uint64_t moved_ = 0;              // NodeWire::moved() at the last turn.
  TimeUs heard_at_ = 0;             // When moved_ last grew, or the node began to owe an answer.
  TimeUs retry_at_ = 0;
  TimeUs pause_;
  std::string lost_because_;  // Why the connection must end now; empty: it need not.
  std::string problem_now_;   // Why the node cannot be used; empty: it can, or was not tried yet.
  bool was_usable_ = false;
  bool problem_logged_ = false;

  uint64_t next_id_ = 1;
  std::unordered_map<uint64_t, Finding> findings_;
  std::map<uint64_t, Loading> loadings_;
  std::deque<Waiting> offers_;
  std::unordered_map<uint64_t, Offered> unanswered_;  // Offers that the node knows.
  uint32_t sending_ = 0;                              // Offers that still hold a buffer.
  std::set<BlockHash> damaged_;  // Blocks that the node must replace, if we get them.
  StoreReplies new_replies_;     // Publish hands these replies and totals_ to other threads.
  StoreNumbers totals_;

  mutable Mutex mutex_;
  // Needs no limit: loads and offers hold buffers, of which there are few.
  std::vector<Message> inbox_ KV_GUARDED_BY(mutex_);
  bool closing_ KV_GUARDED_BY(mutex_) = false;
  CondVar settled_changed_;
  bool settled_ KV_GUARDED_BY(mutex_) = false;  // The node has answered, or cannot be used.
  StoreReplies replies_ KV_GUARDED_BY(mutex_);
  StoreNumbers numbers_ KV_GUARDED_BY(mutex_);
  std::string problem_ KV_GUARDED_BY(mutex_);

  std::thread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_STORE_H_
