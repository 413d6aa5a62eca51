// Drain notes: how a storage node tells its peers that it was *drained*, which means that it has
// handed all its data over before leaving the cluster.
//
// A node that was absent need not wait for the tombstones of such a peer (store/repair/catch_up.h).
// A note travels in the form of a Record (store/records/record.h).
// Thread: that of `blocks`.
#ifndef KVASIR_STORE_NODE_DRAIN_NOTES_H_
#define KVASIR_STORE_NODE_DRAIN_NOTES_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "store/node/node_blocks.h"

namespace kvasir {

// The argument of kDrainNoteCommand by which the node at `address` says that it was drained. `epoch`
// is the version of the cluster's list of nodes at that time.
std::string NoteOfDrain(const std::string& address, uint64_t epoch);
// The tombstone as which a node keeps the note; nullopt if `note` is none.
std::optional<Tombstone> TombstoneOfDrainNote(std::string_view note);
// The epoch of the latest note that `blocks` has from that node; 0 if there is none.
uint64_t DrainedEpoch(const NodeBlocks& blocks, const std::string& address);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_DRAIN_NOTES_H_
