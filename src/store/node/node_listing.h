// What a storage node says of its contents, mostly to people with redis-cli. Thread: the node's.
#ifndef KVASIR_STORE_NODE_NODE_LISTING_H_
#define KVASIR_STORE_NODE_NODE_LISTING_H_

#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "store/node/node_blocks.h"
#include "store/node/node_table.h"

namespace kvasir {

// The text of INFO.
std::string NodeSummary(const NodeBlocks& blocks);
// The answer to DBSIZE. With a disk, the blocks in memory are on the disk too.
uint64_t NodeBlockCount(const NodeBlocks& blocks);
// Begins the search for KV.OWNERLESS. A thread of the disk finishes it, because it lists all roots.
std::shared_ptr<const OwnerlessSearch> SearchOwnerlessKv(NodeBlocks& blocks);
// The encoded reply to SCAN CURSOR [MATCH PATTERN] [COUNT N], which lists the blocks in memory.
// REQUIRES: at least two words.
std::string ScanNode(const NodeTable& table, const std::vector<std::string>& words);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_LISTING_H_
