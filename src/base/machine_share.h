// The share of the machine that a process has: its cores, and the limits of its container.
//
// The limit of a container is the smallest one of the process's control group and of those above
// it, with cgroup v1 or v2. `root` is the folder that has proc/ and sys/. A file that is missing or
// makes no sense sets no limit.
// Thread: any.
#ifndef KVASIR_BASE_MACHINE_SHARE_H_
#define KVASIR_BASE_MACHINE_SHARE_H_

#include <cstdint>
#include <span>
#include <string>
#include <vector>

namespace kvasir {

// The logical CPUs on which this thread may run.
std::vector<int> AllowedCpus();

// The physical cores of these logical CPUs, but no more than the container's CPU quota, rounded up.
// At least 1.
int CoreCount(std::span<const int> cpus, const std::string& root = "/");

// The container's memory limit, or the lower one at which it is throttled; UINT64_MAX if it has none.
uint64_t ContainerBytes(const std::string& root = "/");

// The memory of the NUMA nodes that a cpuset or `numactl --membind` allows; UINT64_MAX if that is all.
uint64_t BoundNodeBytes(const std::string& root = "/");

// The least of these two and the machine's memory.
uint64_t CapacityBytes(const std::string& root = "/");
uint64_t SwapBytes(const std::string& root = "/");

// The memory that the process could get now, without swapping or reaching its container's limit. The
// page cache and ZFS's ARC count as available. Reads a few small files.
uint64_t AvailableMemoryBytes(const std::string& root = "/");

// The threads that compute a model of `weight_count` weights on `core_count` cores, in [1, core_count].
int ThreadCountFor(uint64_t weight_count, int core_count);

}  // namespace kvasir

#endif  // KVASIR_BASE_MACHINE_SHARE_H_
