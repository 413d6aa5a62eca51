// A storage node's replies to the REC commands, with which nodes of 0.13.0 exchanged stored responses.
//
// A node has no responses, and takes none. But those nodes move no KV to a peer that does not know the
// commands. Two of them also carry what every node needs to catch up: a peer's standing, and the note
// that a node was drained. Thread: the node's.
#ifndef KVASIR_STORE_NODE_RECORD_REPLIES_H_
#define KVASIR_STORE_NODE_RECORD_REPLIES_H_

#include <cstdint>
#include <string>
#include <string_view>

#include "store/node/node_blocks.h"

namespace kvasir {

// The reply to REC.ROOM, by which a server knows a node without responses.
inline constexpr int64_t kNoRoomForRecords = -1;

// Returns the encoded reply. `argument` is empty if it was too large to keep.
std::string ReplyAboutRecords(NodeBlocks& blocks, std::string_view command,
                              const std::string& argument);

// The argument of REC.MERGE by which a node says that it has handed everything over under this map.
std::string NoteOfDrain(const std::string& address, uint64_t epoch);
// The epoch of the latest such note; 0 if there is none.
uint64_t DrainedEpoch(const NodeBlocks& blocks, const std::string& address);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_RECORD_REPLIES_H_
