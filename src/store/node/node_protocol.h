// What servers and storage nodes say to each other: RESP (store/redis/resp.h), with these commands.
//
// A block's key is ROOT:NAME. Both have 64 hexadecimal digits and come from the codec
// (store/block_codec.h), so a node never learns which blocks belong to which text.
//
//   KV.HELLO version              Fails if the node speaks another version.
//   KV.FIND root names...         A digit for each name, 1 if the block is held. It counts as used.
//                                 Each argument has up to 128 names of 32 bytes.
//   KV.GET key bytes ms           The block; nil if it has another size or is not ready within `ms`.
//   KV.SET key age_ms kind block  OK; nil if there is no memory. `kind` is NEW, or REPAIR if another
//                                 node had the block and this one lacked it; ":RUN" may follow
//                                 (BlockLabel::run). With MOVE, a node sends it with its label.
//   KV.DROP root age_us [SLICE]   Deletes all blocks of the root, and of the roots that it owns.
//                                 The client asked for that `age_us` ago. With SLICE, nil means
//                                 that only some roots are gone; send it again.
//   KV.OWN owner root             Notes an owner of a root (store/root_owners.h).
//   KV.OWNERLESS number           1 if an ownerless root has blocks, else 0. Values do not count.
//                                 Nil: the search goes on; ask again with the same number.
//   KV.MISSED count               So many blocks were meant for this node and were not stored.
//   KV.RDMA address               The node's own address. Blocks then travel over RDMA (store/redis/rdma.h).
//
// The nodes of a cluster also know these (docs/dev/REPAIR.md):
//
//   KV.CLEARED root age_us        Adds the tombstone of a clear that another node has not confirmed.
//   KV.BURY tombstone             Adds a tombstone (store/node/tombstones.h).
//   KV.TOMBSTONES start cursor    [start, cursor, tombstones...]. `start` identifies the node's process;
//                                 a cursor of another one counts as 0.
//   KV.STOCK epoch names...       NodeBlocks::Stock as an array. Counts no use. TRYAGAIN: the node
//                                 follows another map, or its disk must catch up.
//   REC.TOMBSTONES cursor         [cursor, epoch, current_epoch, ...], as in NodeStanding.
//   REC.MERGE note                Notes that a node was drained (store/node/record_replies.h).
//
// Gateways add KV.HAS, KV.PUT and a stamp for KV.GET (docs/dev/WIRE.md).
// For people and their tools, a node also knows Redis's AUTH, PING, ECHO, QUIT, INFO, DBSIZE, SCAN,
// EXISTS, TOUCH, TYPE, STRLEN, GET, SET, UNLINK and DEL. Replies come in the order of the commands.
// Thread: any.
#ifndef KVASIR_STORE_NODE_NODE_PROTOCOL_H_
#define KVASIR_STORE_NODE_NODE_PROTOCOL_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "kv/block_hash.h"

namespace kvasir {

inline constexpr uint16_t kNodePort = 7400;
inline constexpr std::string_view kNodeProtocolVersion = "4";

// The longest sealed block: a gateway's value. Those of the largest models have 10 MiB.
inline constexpr size_t kMaxNodeBlockBytes = size_t{513} << 20;
inline constexpr size_t kMaxNodeFindNames = 16384;  // In one KV.FIND.
// A client begins to send another block only while fewer bytes of its blocks await their replies.
inline constexpr size_t kMaxUnansweredBytes = size_t{32} << 20;
inline constexpr size_t kMaxStorePasswordBytes = 1024;

struct NodeKey {
  BlockHash root;
  BlockHash name;

  friend auto operator<=>(const NodeKey&, const NodeKey&) = default;

  std::string Text() const { return ToHex(root) + ":" + ToHex(name); }

  static std::optional<NodeKey> Parse(std::string_view text) {
    const size_t colon = text.find(':');
    if (colon == std::string_view::npos) return std::nullopt;
    const std::optional<BlockHash> root = BlockHashFromHex(text.substr(0, colon));
    const std::optional<BlockHash> name = BlockHashFromHex(text.substr(colon + 1));
    if (!root.has_value() || !name.has_value()) return std::nullopt;
    return NodeKey{*root, *name};
  }
};

// Compares in a time that tells nothing about the right password.
bool IsSamePassword(std::string_view given, std::string_view right);
// True if `given` is one of `passwords`, or if there are none.
bool IsAcceptedPassword(std::string_view given, const std::vector<std::string>& passwords);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_PROTOCOL_H_
