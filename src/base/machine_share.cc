#include "base/machine_share.h"

#include <fmt/format.h>
#include <sched.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <cstdio>
#include <filesystem>
#include <fstream>
#include <initializer_list>
#include <numeric>
#include <optional>
#include <set>
#include <sstream>
#include <string_view>
#include <thread>

namespace kvasir {
namespace {

// The folders of the process's control groups for `controller`, and all folders above them. Inside
// a container, the process's own group is often mounted as the top one, and the others are missing.
std::vector<std::string> CgroupFolders(const std::string& root, const std::string& controller) {
  const std::string top = root + "/sys/fs/cgroup/";
  std::vector<std::string> folders = {top, top + controller};
  std::ifstream lines(root + "/proc/self/cgroup");
  // A line is "4:cpu,cpuacct:/docker/1f" with cgroup v1, and "0::/system.slice/a.service" with v2.
  for (std::string id, names, path; std::getline(lines, id, ':') &&
                                    std::getline(lines, names, ':') && std::getline(lines, path);) {
    const bool listed =
        fmt::format(",{},", names).find(fmt::format(",{},", controller)) != std::string::npos;
    if (!names.empty() && !listed) continue;
    for (; path.size() > 1 && path.front() == '/'; path.resize(path.rfind('/'))) {
      folders.push_back(fmt::format("{}{}{}", top, listed ? controller : "", path));
    }
  }
  return folders;
}

// The number at place `index` of a file; 0 if there is none. "max" and -1 stand for no limit.
int64_t LimitIn(const std::string& path, int index = 0) {
  std::ifstream file(path);
  int64_t number = 0;
  for (int i = 0; i <= index; ++i) {
    if (!(file >> number)) return 0;
  }
  return std::max<int64_t>(number, 0);
}

// Sums the last numbers of the lines that have one of these words; nullopt if there is none. Lines
// look like "MemFree: 12 kB", "Node 0 MemFree: 12 kB", or "size 4 12" in the statistics of ZFS.
std::optional<uint64_t> SumIn(const std::string& path,
                              std::initializer_list<std::string_view> keys) {
  std::ifstream file(path);
  std::optional<uint64_t> sum;
  for (std::string word, rest; file >> word;) {
    if (std::ranges::count(keys, word) == 0 || !std::getline(file, rest)) continue;
    std::istringstream numbers(rest);
    const uint64_t before = sum.value_or(0);
    for (uint64_t value = 0; numbers >> value;) sum = before + value;
  }
  return sum;
}

uint64_t BytesAbove(uint64_t bytes, uint64_t floor) { return bytes - std::min(bytes, floor); }

uint64_t MemoryLimitOf(const std::string& folder) {
  // cgroup v1 writes "no limit" as a number just below 2^63.
  constexpr int64_t kNoLimit = int64_t{1} << 62;
  // It also states the limit of parents that the container cannot see.
  uint64_t bytes = SumIn(folder + "/memory.stat", {"hierarchical_memory_limit"}).value_or(0);
  if (bytes == 0 || bytes >= uint64_t{kNoLimit}) bytes = UINT64_MAX;
  for (const char* name : {"/memory.max", "/memory.high", "/memory.limit_in_bytes"}) {
    const int64_t limit = LimitIn(folder + name);
    if (limit > 0 && limit < kNoLimit) bytes = std::min(bytes, static_cast<uint64_t>(limit));
  }
  return bytes;
}

// What a control group uses, without the caches that Linux can reclaim.
uint64_t HeldBytesOf(const std::string& folder) {
  const std::string stat = folder + "/memory.stat";
  if (const auto v1 = SumIn(stat, {"total_rss", "total_shmem"})) return *v1;
  const auto used = static_cast<uint64_t>(LimitIn(folder + "/memory.current"));
  const auto caches = SumIn(stat, {"active_file", "inactive_file", "slab_reclaimable"});
  return BytesAbove(used, caches.value_or(0));
}

uint64_t MachineBytes(const std::string& root, std::string_view key) {
  if (const auto kib = SumIn(root + "/proc/meminfo", {key})) return *kib << 10;
  return static_cast<uint64_t>(::sysconf(_SC_PHYS_PAGES) * ::sysconf(_SC_PAGE_SIZE));
}

// ZFS shrinks its file cache, the ARC, to c_min on demand, but MemAvailable leaves it out.
uint64_t ReclaimableArcBytes(const std::string& root) {
  const std::string stats = root + "/proc/spl/kstat/zfs/arcstats";
  const std::optional<uint64_t> size = SumIn(stats, {"size"});
  if (!size.has_value()) return 0;
  // In LXC, the ARC is the host's and meminfo the container's, whose used memory stays used.
  const auto other_kib = SumIn(root + "/proc/meminfo", {"MemAvailable:", "AnonPages:", "Shmem:"});
  return std::min(BytesAbove(*size, SumIn(stats, {"c_min"}).value_or(*size)),
                  BytesAbove(MachineBytes(root, "MemTotal:"), other_kib.value_or(0) << 10));
}

// Whether a list such as "0-2,5" has the node. An empty list allows all.
bool ListAllows(const std::string& list, int node) {
  std::istringstream ranges(list);
  for (int first = 0; ranges >> first; ranges.ignore()) {
    int last = first;
    if (ranges.peek() == '-') ranges.ignore() >> last;
    if (first <= node && node <= last) return true;
  }
  return list.empty();
}

// The meminfo files of the NUMA nodes that the cpuset and `numactl --membind` allow. Empty if they
// exclude no node. Other policies fall back to any node, so they set no limit.
std::vector<std::string> BoundNodeFiles(const std::string& root) {
  std::string word, cpuset, policy;
  for (std::ifstream status(root + "/proc/self/status"); status >> word;) {
    if (word == "Mems_allowed_list:") status >> cpuset;
  }
  // Containers forbid get_mempolicy, but the first mapping shows the policy, such as "bind:0-1".
  // The buffer is small, because Linux walks the pages of each mapping that it prints.
  std::array<char, 32> buffer{};
  std::ifstream maps;
  maps.rdbuf()->pubsetbuf(buffer.data(), buffer.size());
  maps.open(root + "/proc/self/numa_maps");
  maps >> word >> policy;
  const std::string bound = policy.starts_with("bind") ? policy.substr(policy.find(':') + 1) : "";

  std::vector<std::string> files;
  size_t node_count = 0;
  std::error_code error;
  for (std::filesystem::directory_iterator at(root + "/sys/devices/system/node", error), end;
       !error && at != end; at.increment(error)) {
    int node = 0;
    if (std::sscanf(at->path().filename().c_str(), "node%d", &node) != 1) continue;
    ++node_count;
    if (ListAllows(cpuset, node) && ListAllows(bound, node))
      files.push_back(at->path() / "meminfo");
  }
  if (files.size() == node_count) files.clear();
  return files;
}

uint64_t NodeBytes(const std::vector<std::string>& files,
                   std::initializer_list<std::string_view> keys) {
  uint64_t kib = 0;
  for (const std::string& file : files) kib += SumIn(file, keys).value_or(0);
  return kib << 10;
}

}  // namespace

std::vector<int> AllowedCpus() {
  std::vector<int> cpus;
  std::array<cpu_set_t, 8> sets{};  // One set is too small for a machine with more than 1,024 CPUs.
  if (::sched_getaffinity(0, sizeof(sets), sets.data()) != 0) {
    cpus.resize(std::thread::hardware_concurrency());
    std::iota(cpus.begin(), cpus.end(), 0);
    return cpus;
  }
  for (size_t cpu = 0; cpu < sets.size() * CPU_SETSIZE; ++cpu) {
    if (CPU_ISSET_S(cpu, sizeof(sets), sets.data())) cpus.push_back(static_cast<int>(cpu));
  }
  return cpus;
}

int CoreCount(std::span<const int> cpus, const std::string& root) {
  std::set<std::string> cores;  // The list of its logical CPUs names a core.
  for (const int cpu : cpus) {
    std::string siblings = std::to_string(cpu);
    std::ifstream(
        fmt::format("{}/sys/devices/system/cpu/cpu{}/topology/thread_siblings_list", root, cpu)) >>
        siblings;
    cores.insert(siblings);
  }
  auto count = static_cast<int64_t>(cores.size());
  const auto limit = [&count](int64_t quota, int64_t period) {
    if (quota > 0 && period > 0) count = std::min(count, (quota - 1) / period + 1);
  };
  for (const std::string& folder : CgroupFolders(root, "cpu")) {
    limit(LimitIn(folder + "/cpu.max"), LimitIn(folder + "/cpu.max", 1));
    limit(LimitIn(folder + "/cpu.cfs_quota_us"), LimitIn(folder + "/cpu.cfs_period_us"));
  }
  return static_cast<int>(std::max<int64_t>(count, 1));
}

uint64_t ContainerBytes(const std::string& root) {
  uint64_t bytes = UINT64_MAX;
  for (const std::string& folder : CgroupFolders(root, "memory")) {
    bytes = std::min(bytes, MemoryLimitOf(folder));
  }
  return bytes;
}

uint64_t BoundNodeBytes(const std::string& root) {
  const uint64_t bytes = NodeBytes(BoundNodeFiles(root), {"MemTotal:"});
  return bytes != 0 ? bytes : UINT64_MAX;
}

uint64_t CapacityBytes(const std::string& root) {
  return std::min({MachineBytes(root, "MemTotal:"), BoundNodeBytes(root), ContainerBytes(root)});
}

uint64_t SwapBytes(const std::string& root) {
  return SumIn(root + "/proc/meminfo", {"SwapTotal:"}).value_or(0) << 10;
}

uint64_t AvailableMemoryBytes(const std::string& root) {
  const uint64_t arc = ReclaimableArcBytes(root);
  uint64_t bytes = MachineBytes(root, "MemAvailable:") + arc;
  const std::vector<std::string> nodes = BoundNodeFiles(root);
  if (const uint64_t total = NodeBytes(nodes, {"MemTotal:"}); total != 0) {
    const uint64_t own =
        NodeBytes(nodes, {"MemFree:", "Active(file):", "Inactive(file):", "SReclaimable:"});
    // ZFS does not say where its ARC lies, so only the part counts that cannot be on other nodes.
    const uint64_t elsewhere = BytesAbove(MachineBytes(root, "MemTotal:"), total);
    bytes = std::min(bytes, std::clamp(BytesAbove(bytes, elsewhere), own, own + arc));
  }
  for (const std::string& folder : CgroupFolders(root, "memory")) {
    const uint64_t limit = MemoryLimitOf(folder);
    if (limit != UINT64_MAX) bytes = std::min(bytes, BytesAbove(limit, HeldBytesOf(folder)));
  }
  return bytes;
}

int ThreadCountFor(uint64_t weight_count, int core_count) {
  // The narrowest products have one unit of work for 16 channels of the model, and a model's width
  // grows about like the root of its size. This gives each thread three units of them: 12 threads
  // for 135 million weights, 41 for 1.7 billion and 90 for 8 billion. More would mostly wait.
  constexpr double kRootPerThread = 1000.0;
  constexpr int kThreadsOfAnyModel = 4;
  const double useful = std::round(std::sqrt(static_cast<double>(weight_count)) / kRootPerThread);
  return std::min(core_count, std::max(kThreadsOfAnyModel, static_cast<int>(useful)));
}

}  // namespace kvasir
