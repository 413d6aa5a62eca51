#include "base/machine_share.h"

#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sched.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <numeric>
#include <string>
#include <vector>

namespace kvasir {
namespace {

// A machine of 64 logical CPUs, which is a folder with the files that Linux would show.
class MachineShare : public testing::Test {
 protected:
  void SetUp() override { std::iota(all_.begin(), all_.end(), 0); }
  void TearDown() override { std::filesystem::remove_all(root_); }

  void Write(const std::string& name, const std::string& text) const {
    const std::filesystem::path path = root_ + name;
    std::filesystem::create_directories(path.parent_path());
    std::ofstream(path) << text << "\n";
  }
  void WriteArc(int kib) const {
    Write("/proc/spl/kstat/zfs/arcstats",
          fmt::format(
              "9 1 0x01 147 39984 51 73\nname type data\nc_min 4 4096\nsize 4 {}\nl2_size 4 9",
              kib << 10));
  }
  void WriteSiblings(int cpu, const std::string& list) const {
    Write(fmt::format("/sys/devices/system/cpu/cpu{}/topology/thread_siblings_list", cpu), list);
  }

  const std::string root_ = fmt::format("{}/machine-{}", testing::TempDir(), ::getpid());
  std::vector<int> all_ = std::vector<int>(64);
};

TEST_F(MachineShare, WithoutFilesEachCpuIsACoreAndNothingIsLimited) {
  EXPECT_EQ(CoreCount(all_, root_), 64);
  EXPECT_EQ(CoreCount({}, root_), 1);
  EXPECT_EQ(ContainerBytes(root_), UINT64_MAX);
}

TEST_F(MachineShare, SiblingsAreOneCore) {
  for (const int cpu : all_) WriteSiblings(cpu, fmt::format("{},{}", cpu % 32, cpu % 32 + 32));
  EXPECT_EQ(CoreCount(all_, root_), 32);
  EXPECT_EQ(CoreCount(std::vector{0, 1, 32, 33}, root_), 2);
  EXPECT_EQ(CoreCount(std::vector{0, 1, 34, 35}, root_), 4);
  // Eight cores with two CPUs each, and 48 with one.
  for (const int cpu : all_) {
    WriteSiblings(cpu, cpu < 16 ? fmt::format("{}-{}", cpu & ~1, cpu | 1) : std::to_string(cpu));
  }
  EXPECT_EQ(CoreCount(all_, root_), 56);
}

TEST_F(MachineShare, TheSmallestLimitAboveAProcessCountsWithCgroupV2) {
  Write("/proc/self/cgroup", "0::/pods/a/b");
  Write("/sys/fs/cgroup/pods/a/b/cpu.max", "max 100000");
  Write("/sys/fs/cgroup/pods/a/b/memory.max", "max");
  Write("/sys/fs/cgroup/pods/other/cpu.max", "100000 100000");
  EXPECT_EQ(CoreCount(all_, root_), 64);
  EXPECT_EQ(ContainerBytes(root_), UINT64_MAX);
  Write("/sys/fs/cgroup/cpu.max", "800000 100000");
  EXPECT_EQ(CoreCount(all_, root_), 8);
  Write("/sys/fs/cgroup/pods/a/cpu.max", "250000 100000");
  Write("/sys/fs/cgroup/pods/a/memory.max", "3000");
  Write("/sys/fs/cgroup/pods/memory.max", "5000");
  EXPECT_EQ(CoreCount(all_, root_), 3);
  EXPECT_EQ(CoreCount(std::vector{5, 6}, root_), 2);
  EXPECT_EQ(ContainerBytes(root_), 3000u);
}

TEST_F(MachineShare, EachControllerHasItsOwnGroupWithCgroupV1) {
  Write("/proc/self/cgroup", "5:cpuset:/set\n4:memory:/m\n3:cpuacct,cpu:/docker/1f\n0::/");
  for (const char* group : {"", "set", "docker/1f"}) {
    Write(fmt::format("/sys/fs/cgroup/cpu/{}/cpu.cfs_quota_us", group), "-1");
    Write(fmt::format("/sys/fs/cgroup/cpu/{}/cpu.cfs_period_us", group), "50000");
  }
  Write("/sys/fs/cgroup/cpu/set/cpu.cfs_quota_us", "50000");
  Write("/sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712");
  EXPECT_EQ(CoreCount(all_, root_), 64);
  EXPECT_EQ(ContainerBytes(root_), UINT64_MAX);
  // Docker mounts the container's group as the top one.
  Write("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", "300000");
  EXPECT_EQ(CoreCount(all_, root_), 6);
  Write("/sys/fs/cgroup/cpu/docker/1f/cpu.cfs_quota_us", "10000");
  Write("/sys/fs/cgroup/memory/m/memory.limit_in_bytes", "4096");
  EXPECT_EQ(CoreCount(all_, root_), 1);
  EXPECT_EQ(ContainerBytes(root_), 4096u);
}

TEST_F(MachineShare, AvailableMemoryIsTheLeastThatAnyGroupLeavesAndIncludesCaches) {
  Write("/proc/meminfo", "MemTotal: 100 kB\nMemFree: 1 kB\nMemAvailable: 50 kB");
  Write("/proc/self/cgroup", "0::/pod/a");
  EXPECT_EQ(CapacityBytes(root_), 102400u);
  EXPECT_EQ(AvailableMemoryBytes(root_), 51200u);
  Write("/sys/fs/cgroup/pod/a/memory.high", "8000");
  EXPECT_EQ(CapacityBytes(root_), 8000u);
  EXPECT_EQ(AvailableMemoryBytes(root_), 8000u);
  Write("/sys/fs/cgroup/pod/memory.max", "10000");
  Write("/sys/fs/cgroup/pod/memory.current", "9000");
  Write("/sys/fs/cgroup/pod/memory.stat",
        "file 5000\nshmem 2000\nactive_file 1000\ninactive_file 2000");
  EXPECT_EQ(AvailableMemoryBytes(root_), 4000u);
  Write("/sys/fs/cgroup/pod/a/memory.current", "8500");
  EXPECT_EQ(AvailableMemoryBytes(root_), 0u);
  Write("/proc/self/cgroup", "4:memory:/m");
  Write("/sys/fs/cgroup/memory/m/memory.limit_in_bytes", "7000");
  Write("/sys/fs/cgroup/memory/m/memory.stat",
        "rss 1\ntotal_cache 4000\ntotal_rss 2000\ntotal_shmem 500");
  EXPECT_EQ(AvailableMemoryBytes(root_), 4500u);
}

TEST_F(MachineShare, AHiddenParentLimitsAContainerWithCgroupV1) {
  Write("/proc/self/cgroup", "4:memory:/ecs/task/container");
  Write("/sys/fs/cgroup/memory/memory.stat", "hierarchical_memory_limit 9223372036854771712");
  EXPECT_EQ(ContainerBytes(root_), UINT64_MAX);
  Write("/sys/fs/cgroup/memory/memory.stat",
        "hierarchical_memory_limit 9000\nhierarchical_memsw_limit 20000\ntotal_rss 1000");
  EXPECT_EQ(CapacityBytes(root_), 9000u);
  EXPECT_EQ(AvailableMemoryBytes(root_), 8000u);
}

TEST_F(MachineShare, TheArcAboveItsMinimumIsAvailableWithinAllOtherLimits) {
  Write("/proc/meminfo", "MemTotal: 100 kB\nMemAvailable: 10 kB\nAnonPages: 25 kB\nShmem: 5 kB");
  for (const auto& [arc_kib, available_kib] : {std::pair(2, 10u), {50, 56}, {5000, 70}}) {
    WriteArc(arc_kib);
    EXPECT_EQ(AvailableMemoryBytes(root_), available_kib << 10);
  }
  Write("/sys/fs/cgroup/memory.max", "3000");
  EXPECT_EQ(AvailableMemoryBytes(root_), 3000u);
}

TEST_F(MachineShare, OnlyTheNodesOfBothTheCpusetAndABindingCount) {
  Write("/proc/meminfo", "MemTotal: 400 kB\nMemAvailable: 58 kB");
  Write("/sys/devices/system/node/online", "0-2,10");
  for (const int node : {0, 1, 2, 10}) {
    Write(fmt::format("/sys/devices/system/node/node{}/meminfo", node),
          fmt::format("Node {0} MemTotal: 100 kB\nNode {0} MemFree: 8 kB\nNode {0} Active: 70 kB\n"
                      "Node {0} Active(file): 4 kB\nNode {0} Inactive(file): 2 kB\n"
                      "Node {0} SReclaimable: 1 kB",
                      node));
  }
  const struct {
    std::string cpuset, policy;
    uint64_t nodes;
  } cases[] = {{"0-2,10", "default", 4},
               {"0-2,10", "prefer:1", 4},
               {"0-2,10", "interleave:0-1", 4},
               {"0-2,10", "prefer (many):0-1", 4},
               {"0-2,10", "bind:1", 1},
               {"0-1,10", "default", 3},
               {"1-2,10", "bind=static|balancing:0,2,10", 2},
               {"10", "", 1}};
  for (const auto& [cpuset, policy, nodes] : cases) {
    Write("/proc/self/status", "Mems_allowed:\t407\nMems_allowed_list:\t" + cpuset);
    Write("/proc/self/numa_maps", fmt::format("556d2919d000 {} file=/a N0=2\n7f00 bind:0", policy));
    EXPECT_EQ(CapacityBytes(root_) >> 10, 100 * nodes) << policy;
    EXPECT_EQ(AvailableMemoryBytes(root_) >> 10, nodes == 4 ? 58 : 15 * nodes) << policy;
  }
  WriteArc(104);  // It may all lie on the other three nodes.
  EXPECT_EQ(AvailableMemoryBytes(root_) >> 10, 15u);
  WriteArc(304);
  EXPECT_EQ(AvailableMemoryBytes(root_) >> 10, 58u);
}

TEST_F(MachineShare, NonsenseSetsNoLimit) {
  Write("/proc/self/cgroup", "0::no/slash\n::\nwords");
  for (const char* text : {"", "100000", "100000 0", "-5 -5", "99999999999999999999999 1"}) {
    Write("/sys/fs/cgroup/cpu.max", text);
    EXPECT_EQ(CoreCount(all_, root_), 64) << text;
  }
}

TEST_F(MachineShare, ThisThreadRunsOnAnAllowedCpu) {
  const std::vector<int> cpus = AllowedCpus();
  EXPECT_EQ(std::count(cpus.begin(), cpus.end(), ::sched_getcpu()), 1);
}

// The narrowest product of a model has one unit for 16 channels.
TEST_F(MachineShare, EachThreadHasTwoToFourUnitsOfTheNarrowestProduct) {
  const struct {
    uint64_t weights;
    int width;
  } models[] = {{135'000'000, 576}, {1'710'000'000, 2048}, {8'030'000'000, 4096}};
  for (const auto& model : models) {
    const int threads = ThreadCountFor(model.weights, 192);
    EXPECT_GE(model.width / 16, 2 * threads);
    EXPECT_LE(model.width / 16, 4 * threads);
    for (const int cores : {1, 2, 8}) EXPECT_EQ(ThreadCountFor(model.weights, cores), cores);
  }
  EXPECT_EQ(ThreadCountFor(0, 192), 4);
}

}  // namespace
}  // namespace kvasir
