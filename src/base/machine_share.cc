#include "base/machine_share.h"

#include <fmt/format.h>
#include <sched.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <fstream>
#include <numeric>
#include <set>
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
  // cgroup v1 writes "no limit" as a number just below 2^63.
  constexpr int64_t kNoLimit = int64_t{1} << 62;
  uint64_t bytes = UINT64_MAX;
  for (const std::string& folder : CgroupFolders(root, "memory")) {
    for (const char* name : {"/memory.max", "/memory.limit_in_bytes"}) {
      const int64_t limit = LimitIn(folder + name);
      if (limit > 0 && limit < kNoLimit) bytes = std::min(bytes, static_cast<uint64_t>(limit));
    }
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
