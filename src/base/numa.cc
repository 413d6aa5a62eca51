// libnuma's functions for policies print a message when they are refused, so this file uses its
// plain system calls for them.
#include "base/numa.h"

#include <numa.h>
#include <numaif.h>

#include <map>
#include <memory>
#include <utility>

#include "base/machine_share.h"

namespace kvasir {
namespace {

using NodeMask = std::unique_ptr<bitmask, decltype(&numa_bitmask_free)>;

NodeMask EmptyNodeMask() { return {numa_allocate_nodemask(), numa_bitmask_free}; }

// Fails unless a thread on this node gets its memory from there.
Status CheckLocalMemory(int node) {
  const auto bit = static_cast<unsigned>(node);
  if (numa_bitmask_isbitset(numa_all_nodes_ptr, bit) == 0) {
    return InvalidArgument("node {} has no memory that this process may use", node);
  }
  int mode = MPOL_DEFAULT;
  const NodeMask named = EmptyNodeMask();
  if (get_mempolicy(&mode, named->maskp, named->size + 1, nullptr, 0) != 0) return OkStatus();
  const bool is_local = mode == MPOL_DEFAULT || mode == MPOL_LOCAL ||
                        (mode == MPOL_BIND && numa_bitmask_isbitset(named.get(), bit) != 0);
  return is_local ? OkStatus() : InvalidArgument("the process has a memory policy of its own");
}

}  // namespace

StatusOr<std::vector<NumaNode>> FindNumaNodes(NumaScope scope) {
  std::vector<NumaNode> nodes;
  if (numa_max_node() <= 0) return nodes;
  std::map<int, std::vector<int>> cpus_by_node;
  for (const int cpu : AllowedCpus()) cpus_by_node[numa_node_of_cpu(cpu)].push_back(cpu);
  if (cpus_by_node.size() < 2 || cpus_by_node.contains(-1)) return nodes;
  const int current = numa_node_of_cpu(::sched_getcpu());
  uint32_t core_count = 0;
  for (auto& [id, cpus] : cpus_by_node) {
    if (scope == NumaScope::kCurrentNode && id != current) continue;
    KV_RETURN_IF_ERROR(CheckLocalMemory(id));
    const uint32_t first = core_count;
    core_count += static_cast<uint32_t>(CoreCount(cpus));
    nodes.push_back({id, std::move(cpus), {first, core_count}});
  }
  for (NumaNode& node : nodes) node.cores.total = core_count;
  return nodes;
}

void NodeBinding::MoveTo(const NumaNode* node) {
  constexpr size_t kBytes = sizeof(CpuSets);
  if (std::exchange(node_, node) == node) return;
  if (std::exchange(bound_, false)) ::sched_setaffinity(0, kBytes, before_.data());
  if (node == nullptr || ::sched_getaffinity(0, kBytes, before_.data()) != 0) return;
  CpuSets wanted{};
  for (const int cpu : node->cpus) {
    if (CPU_ISSET_S(cpu, kBytes, before_.data())) CPU_SET_S(cpu, kBytes, wanted.data());
  }
  bound_ = ::sched_setaffinity(0, kBytes, wanted.data()) == 0;
}

bool MaySetMemoryPolicy() { return mbind(nullptr, 0, MPOL_DEFAULT, nullptr, 0, 0) == 0; }

void InterleavePages(std::span<std::byte> memory, std::span<const NumaNode> nodes) {
  if (nodes.empty()) return;
  const NodeMask mask = EmptyNodeMask();
  for (const NumaNode& node : nodes)
    numa_bitmask_setbit(mask.get(), static_cast<unsigned>(node.id));
  mbind(memory.data(), memory.size(), MPOL_INTERLEAVE, mask->maskp, mask->size + 1, 0);
}

void KeepPagesInPlace(std::span<std::byte> memory) {
  mbind(memory.data(), memory.size(), MPOL_LOCAL, nullptr, 0, 0);
}

void MovePages(std::span<void*> pages, const NumaNode& node) {
  // Asking is cheap, whereas any request to move interrupts all CPUs.
  const std::vector<int> wanted(pages.size(), node.id);
  std::vector<int> found(pages.size());
  if (move_pages(0, pages.size(), pages.data(), nullptr, found.data(), 0) != 0) return;
  if (found == wanted) return;
  move_pages(0, pages.size(), pages.data(), wanted.data(), found.data(), MPOL_MF_MOVE);
}

}  // namespace kvasir
