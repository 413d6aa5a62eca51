// NodeStorage: gives the repair thread (store/repair) access to the blocks of a storage node, which
// may be a real or a simulated one. Thread: any.
#ifndef KVASIR_STORE_NODE_NODE_STORAGE_H_
#define KVASIR_STORE_NODE_NODE_STORAGE_H_

#include <functional>

#include "store/node/node_blocks.h"

namespace kvasir {

class NodeStorage {
 public:
  virtual ~NodeStorage() = default;

  // Runs `job` on the thread that owns the blocks, and waits for it. Keep the job short, because
  // the node's clients wait meanwhile.
  virtual void WithBlocks(const std::function<void(NodeBlocks&)>& job) = 0;
  virtual const DiskStore* disk() const = 0;  // nullptr: blocks are only in memory.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_STORAGE_H_
