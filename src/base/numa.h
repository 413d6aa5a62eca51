// The NUMA nodes that a process may use, and ways to keep threads and memory on them.
//
// All of it is advice. Where the system refuses a call, as containers do, only speed is lost.
// Thread: FindNumaNodes by one thread at a time; the others by any.
#ifndef KVASIR_BASE_NUMA_H_
#define KVASIR_BASE_NUMA_H_

#include <sched.h>

#include <array>
#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/slice.h"
#include "base/status.h"

namespace kvasir {

struct NumaNode {
  int id = 0;
  std::vector<int> cpus;  // Its logical CPUs that the process may use.
  Slice cores;            // Its physical cores among those of all nodes in the same list.
};

enum class NumaScope : uint8_t { kAllNodes, kCurrentNode };

// The nodes of the CPUs on which this thread may run; empty if they all belong to one node.
// kInvalidArgument if numactl or a cpuset wants the memory elsewhere.
StatusOr<std::vector<NumaNode>> FindNumaNodes(NumaScope scope);

// Keeps the calling thread on a node while it lives. It never adds to the thread's CPUs, and does
// not allocate.
class NodeBinding {
 public:
  explicit NodeBinding(const NumaNode* node) { MoveTo(node); }
  ~NodeBinding() { MoveTo(nullptr); }
  NodeBinding(const NodeBinding&) = delete;
  NodeBinding& operator=(const NodeBinding&) = delete;

  // Null gives the thread its former CPUs back. It costs nothing if the node stays the same.
  void MoveTo(const NumaNode* node);

 private:
  using CpuSets = std::array<cpu_set_t, 8>;  // One holds 1,024 CPUs.
  CpuSets before_{};
  const NumaNode* node_ = nullptr;
  bool bound_ = false;
};

// False if the system refuses the three functions below. A page still lands on the node of the
// thread that touches it first.
bool MaySetMemoryPolicy();

// Pages that are touched from now on alternate among `nodes`, if there are any.
// REQUIRES: `memory` begins at a page, here and below.
void InterleavePages(std::span<std::byte> memory, std::span<const NumaNode> nodes);

// Exempts `memory` from the kernel's automatic NUMA balancing.
void KeepPagesInPlace(std::span<std::byte> memory);

// Moves those of the pages that lie elsewhere, as far as the node has or can reclaim memory.
void MovePages(std::span<void*> pages, const NumaNode& node);

}  // namespace kvasir

#endif  // KVASIR_BASE_NUMA_H_
