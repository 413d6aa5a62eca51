// NodeStore: KV blocks in the memory and on the disk of a storage node (`kvasir store`).
//
// It talks to one node (store/node_message.h) through one connection, which it opens again whenever
// it is lost. If the node does not answer for two seconds, the connection counts as lost.
//
// The store always answers, even if the node fails. A
// block that does not arrive in time is missing, and a block that cannot be sent soon is dropped.
// Thread: as store/block_store.h says.
#ifndef KVASIR_STORE_NODE_STORE_H_
#define KVASIR_STORE_NODE_STORE_H_

#include <cstddef>
#include <cstdint>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "base/growing_pause.h"
#include "base/status.h"
#include "store/block_codec.h"
#include "store/node_message.h"
#include "store/node_wire.h"
#include "store/threaded_store.h"

namespace kvasir {

inline constexpr std::string_view kNodeScheme = "node://";

class NodeStore final : public ThreadedStore {
 public:
  // Connects, which takes a few seconds if the node does not answer. Fails if it cannot be used.
  // The URL is [node://]HOST[:PORT].
  static StatusOr<std::unique_ptr<NodeStore>> Open(const RemoteStoreOptions& options,
                                                   const BlockCodec& codec);
  ~NodeStore() override { Stop(); }

 private:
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

  NodeStore(const RemoteStoreOptions& options, const BlockCodec& codec,
            const ServerAddress& address);

  // Everything below runs on the store's thread.
  Condition Turn(TimeUs now) override;
  TimeUs AddEvents(TimeUs now, std::vector<pollfd>* events) override;
  void Leave() override { wire_.reset(); }

  void Connect(TimeUs now);
  void Lose(TimeUs now);
  bool IsOwedAnswer() const;

  void Take(const StoreFind& find, TimeUs now) override;
  void Take(StoreLoad load, TimeUs now) override;
  void Take(StoreOffer offer, TimeUs now) override;
  void BeginDrop(const BlockHash& stored_root) override;
  void SendOffers(TimeUs now);

  void TakeEvent(NodeWire::Event event);
  void TakeMessage(const NodeMessage& message);
  void AnswerFind(const Finding& finding, const std::string& held, bool failed);
  void SendOffered(uint64_t id, Offered* offered);
  void EndBlock(NodeWire::Event event);
  void Shorten(uint64_t id, Loading* loading, size_t end);
  void ReturnIfDone(Loading* loading);

  const ServerAddress address_;

  std::unique_ptr<NodeWire> wire_;  // nullptr: there is a pause before the next attempt.
  bool ready_ = false;              // The node has answered on this connection.
  uint64_t moved_ = 0;              // NodeWire::moved() at the last turn.
  TimeUs heard_at_ = 0;             // When moved_ last grew, or the node began to owe an answer.
  bool was_owed_answer_ = false;    // At the end of the last turn.
  GrowingPause pause_{250'000, 8'000'000};
  std::string lost_because_;  // Why the connection must end now; empty: it need not.
  std::string problem_now_;   // Why the node cannot be used; empty: it can, or was not tried yet.

  uint64_t next_id_ = 1;
  std::unordered_map<uint64_t, Finding> findings_;
  std::map<uint64_t, Loading> loadings_;
  std::deque<Waiting> offers_;
  std::unordered_map<uint64_t, Offered> unanswered_;  // Offers that the node knows.
  uint32_t sending_ = 0;                              // Offers that still hold a buffer.
  std::set<BlockHash> damaged_;  // Blocks that the node must replace, if we get them.
  uint64_t drop_id_ = 0;         // The question whose answer confirms a drop; 0: there is none.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_STORE_H_
