// A storage node's replies to the REC commands (store/node/node_protocol.h).
//
// In release 0.13.0, nodes also kept stored responses, called *records*, and exchanged them with
// these commands. A node now has no responses, and accepts none. It still answers for two reasons:
//
// - A node of 0.13.0 moves no KV to a peer that does not know the commands.
// - A node that was absent needs two of them to learn whether it has missed erasures
//   (store/repair/catch_up.h). REC.TOMBSTONES tells it how up to date a peer is. REC.MERGE tells it
//   that a peer was *drained*: it has handed all its data over before leaving the cluster.
//
// Thread: the node's.
#ifndef KVASIR_STORE_NODE_RECORD_REPLIES_H_
#define KVASIR_STORE_NODE_RECORD_REPLIES_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "store/node/node_blocks.h"

namespace kvasir {

// The reply to REC.ROOM, by which a server knows a node without responses.
inline constexpr int64_t kNoRoomForRecords = -1;

// Returns the encoded reply. `command` is the first word in upper case, such as REC.ROOM.
// `argument` is the last word, or empty if that was too large to keep.
std::string ReplyAboutRecords(NodeBlocks& blocks, std::string_view command,
                              const std::string& argument);

// The argument of REC.MERGE by which the node at `address` says that it was drained. `epoch` is the
// version of the cluster's list of nodes at that time.
std::string NoteOfDrain(const std::string& address, uint64_t epoch);
// The epoch of the latest such note that `blocks` has from that node; 0 if there is none.
uint64_t DrainedEpoch(const NodeBlocks& blocks, const std::string& address);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_RECORD_REPLIES_H_
