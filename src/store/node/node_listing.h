// A storage node's replies to the commands that describe its contents. INFO, DBSIZE and SCAN are
// those of Redis, so that people can inspect a node with redis-cli. Thread: the node's.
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
// The answer to DBSIZE: the larger of the counts in memory and on the disk, because the disk also
// has the blocks that are in memory.
uint64_t NodeBlockCount(const NodeBlocks& blocks);
// Begins the search of KV.OWNERLESS: for KV whose API key is unknown, so that a clear may have
// missed it (store/root_owners.h). With a disk, one of its threads finishes the search, which lists
// all folders.
std::shared_ptr<const OwnerlessSearch> SearchOwnerlessKv(NodeBlocks& blocks);
// The encoded reply to SCAN CURSOR [MATCH PATTERN] [COUNT N], which lists the blocks in memory.
// REQUIRES: at least two words.
std::string ScanNode(const NodeTable& table, const std::vector<std::string>& words);

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_LISTING_H_
