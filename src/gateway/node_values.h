// NodeValues: a gateway's keys and values, as blocks on storage nodes (docs/dev/WIRE.md).
//
// Invariant: every operation first asks all working nodes. So a write gets a later stamp than any
//            that they know, and a read takes only the latest one.
// Thread:    any. Calls wait for the nodes, and SIGPIPE must be blocked.
#ifndef KVASIR_GATEWAY_NODE_VALUES_H_
#define KVASIR_GATEWAY_NODE_VALUES_H_

#include <atomic>

#include "base/prometheus_text.h"
#include "base/unix_time.h"
#include "io/log.h"
#include "store/node/block_label.h"
#include "store/node/tombstones.h"
#include "store/store_members.h"

namespace kvasir {

class NodeValues {
 public:
  using Sealed = std::shared_ptr<const BlockBuffer>;  // Exactly one block.
  using Pause = std::function<bool()>;  // Waits a moment before another try. False: give up.
  struct Options {
    StoreMembers nodes;
    std::function<std::optional<BlockBuffer>(size_t bytes)> allocate;
    std::function<void(const std::string& line)> log = LogLine;
    std::string name_space = "default";
    std::optional<BlockCodec::Key> key = {};
    uint32_t copies = 0;  // 0: as many as the map says.
    size_t max_value_bytes = size_t{512} << 20;
    bool is_inside_node = false;  // The node then lends its own blocks, which it has verified.
  };

  explicit NodeValues(Options options);

  NodeKey KeyOf(std::string_view key) const;
  static std::span<std::byte> ValueIn(const Sealed& sealed);
  size_t max_value_bytes() const { return options_.max_value_bytes; }
  StatusOr<Sealed> Allocate(size_t value_bytes, const Pause& pause) const;

  // These four fail if no node answers or confirms. nullopt or nullptr: there was no value.
  Status Set(const NodeKey& key, const Sealed& sealed, TimeUs expires_at, const Pause& pause);
  StatusOr<std::optional<size_t>> SizeOf(const NodeKey& key);
  StatusOr<Sealed> Get(const NodeKey& key, const Pause& pause);
  StatusOr<std::optional<size_t>> Delete(const NodeKey& key);  // Returns what SizeOf did.

  // Asks the failed nodes, or `all`, whether they work. From the first call on, operations leave
  // failed nodes out, so the caller must repeat it often.
  void Probe(bool all);

  void AppendMetrics(PrometheusText* text);

 private:
  using Addresses = std::vector<std::string>;
  using Peers = std::map<std::string, std::unique_ptr<RespPeer>>;
  struct Survey {
    Addresses answering;  // The key's owners in their order, and then the draining nodes.
    std::map<std::string, size_t> max_bytes;  // What each one takes.
    Addresses holders;                        // They have the latest value.
    size_t bytes = 0;                         // Its block's.
    TimeUs stamp = 0;                         // The latest write's, even if its value is gone.
    size_t copies = 0;
    bool has_copy = false;  // Perhaps only a stale one.
    std::string problem;    // Why a node has not answered.
  };

  StatusOr<Addresses> NodesOf(const NodeKey& key, StoreMap* map);
  StatusOr<Survey> Ask(const NodeKey& key, bool asks_failed = false);
  StatusOr<Survey> Find(const NodeKey& key);
  size_t Spread(const NodeKey& key, const Sealed& sealed, const BlockLabel& label,
                const Survey& survey, const Pause& pause);
  StatusOr<Sealed> Load(const NodeKey& key, Survey survey, const Pause& pause);
  bool Bury(const NodeKey& key, TimeUs at, const Addresses& nodes);
  std::vector<RespPeer::Call> Send(const RespPeer::Call& call, const Addresses& nodes);
  bool HasFailed(const std::string& node);
  std::string NoteHealth(const std::string& node, const RespPeer::Call& call);

  const Options options_;
  const BlockCodec::Key root_, name_key_;
  std::optional<BlockCodec::Key> value_key_;
  std::atomic<uint64_t> missed_copies_ = 0, damaged_copies_ = 0;
  std::atomic<bool> is_probed_ = false;

  Mutex mutex_;  // Also for the functions in Options::nodes.
  CondVar peers_returned_;
  std::vector<Peers> idle_peers_ KV_GUARDED_BY(mutex_);
  std::map<std::string, bool> is_up_ KV_GUARDED_BY(mutex_);  // The nodes of the map.
};

}  // namespace kvasir

#endif  // KVASIR_GATEWAY_NODE_VALUES_H_
