// What inference servers and storage nodes say to each other: the protocol of Redis (RESP), with
// the commands below.
//
// A KV block's key is ROOT:NAME. NAME is the block's hash, and ROOT is a hash that groups the
// blocks of one client, model and salt. Both have 64 hexadecimal digits and come from
// store/block_codec.h, so a node never learns which blocks belong to which text. An *owner* is a
// hash that stands for several roots, such as all those of an API key (store/root_owners.h).
//
//   KV.HELLO version              Fails if the node speaks another version.
//   KV.FIND root names...         A digit for each name, 1 if the block is held. It counts as used.
//                                 Each argument has up to 128 names of 32 bytes.
//   KV.GET key bytes ms           The block; nil if it has another size or is not ready within `ms`.
//   KV.SET key age_ms kind block  Stores a block that was last used `age_ms` ago. OK; nil if there
//                                 is no memory. `kind` is NEW, REPAIR if another node had the block
//                                 and this one lacked it, or MOVE if another node sends it. The
//                                 first two may end in ":RUN", the number for BlockLabel::run.
//   KV.DROP root age_us [SLICE]   Deletes all blocks of a root or an owner, as a client has asked
//                                 `age_us` ago. With SLICE, the node may do only a part and answer
//                                 nil; then send it again.
//   KV.OWN owner root             Notes that the root has this owner.
//   KV.OWNERLESS number           1 if there is KV whose owners are unknown, so that a clear may
//                                 miss it; else 0. `number` is an id for this search.
//                                 Nil: the search goes on; ask again with the same number.
//   KV.MISSED count               So many blocks were meant for this node and were not stored.
//   KV.RDMA address               The node's own address. Blocks then travel over RDMA (store/redis/rdma.h).
//   kOnlyKvCommand word           kOnlyKvReply, which says that the node has no stored responses
//                                 to import (store/import/unimported_texts.h).
//
// The nodes of a cluster also know these (docs/dev/REPAIR.md). A *tombstone* records an erasure,
// and the *epoch* is the version of the cluster's map, which is its list of nodes.
//
//   KV.CLEARED root age_us        Adds the tombstone of a clear that another node has not confirmed.
//   KV.BURY tombstone             Adds a tombstone (store/node/tombstones.h).
//   KV.TOMBSTONES start cursor    [start, cursor, tombstones...]: the next page after `cursor`.
//                                 Both arguments come from the last reply. `start` identifies the
//                                 node's process, so after its restart the list begins anew. Begin
//                                 with 0 for both. A page without tombstones ends the list.
//   KV.STOCK epoch names...       Which of the blocks are held, and the free space
//                                 (NodeBlocks::Stock). No block counts as used. TRYAGAIN: the node
//                                 follows another map, or its disk is busy.
//   kEpochsCommand 0              [0, epoch, last_current_epoch]: the node's epoch, and the one up
//                                 to which it has all tombstones.
//   kDrainNoteCommand note        0. Notes that a node has handed its data over and left
//                                 (store/node/drain_notes.h).
//
// Gateways, which store the values of Redis clients on nodes, also use KV.HAS, KV.PUT and a further
// argument of KV.GET (docs/dev/WIRE.md).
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

// Processes of 0.14.0 send and expect these words, so they cannot be renamed on the wire.
inline constexpr const char* kEpochsCommand = "REC.TOMBSTONES";
inline constexpr const char* kDrainNoteCommand = "REC.MERGE";
inline constexpr const char* kOnlyKvCommand = "REC.ROOM";
inline constexpr int64_t kOnlyKvReply = -1;

// The longest block with its header. It fits a gateway's value of 512 MiB, which is the limit of
// Redis. The KV blocks of the largest models have 10 MiB.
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
