// NodeStorage: the data of a real or simulated storage node, as its repair sees it. Thread: any.
#ifndef KVASIR_STORE_NODE_NODE_STORAGE_H_
#define KVASIR_STORE_NODE_NODE_STORAGE_H_

#include <functional>

#include "store/node/node_blocks.h"

namespace kvasir {

class NodeStorage {
 public:
  virtual ~NodeStorage() = default;

  // Runs `job` on the thread that owns the data, and waits for it. So do clients: keep it short.
  virtual void WithBlocks(const std::function<void(NodeBlocks&)>& job) = 0;
  virtual const DiskStore* disk() const = 0;  // nullptr: blocks are only in memory.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_STORAGE_H_
