#include "cli/model_flags.h"

#include <unistd.h>

#include <algorithm>
#include <string>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "base/numa.h"
#include "base/worker_team.h"
#include "cli/model_path.h"
#include "cli/model_room.h"
#include "cli/option_values.h"
#include "cli/output.h"
#include "kernels/simd/isa.h"

namespace kvasir {
namespace {

constexpr int kMaxThreads = 1024;

uint64_t MemoryBytes() {
  return static_cast<uint64_t>(::sysconf(_SC_PHYS_PAGES)) *
         static_cast<uint64_t>(::sysconf(_SC_PAGE_SIZE));
}

std::string DeviceProblem(const std::string& text) {
  if (text == "cpu" || text == "gpu" || text == "simulated") return {};
  return "must be cpu, gpu or simulated, is " + text;
}

std::string NumaProblem(const std::string& text) {
  // The last three are values of llama-server and its forks, and do what `auto` does.
  for (const char* mode : {"auto", "off", "isolate", "distribute", "numactl", "mirror"}) {
    if (text == mode) return {};
  }
  return "must be auto, off, isolate, distribute or numactl, is " + text;
}

std::string KvTypeProblem(const std::string& text) {
  if (ParseKvTypes(text).ok()) return {};
  return "must be f16, int8 or int4, or both like k=int8,v=int4, is " + text;
}

std::string StrategyProblem(const std::string& text) {
  if (KvStrategyFromName(text).has_value()) return "";
  std::string names;
  for (const KvStrategy strategy : kAllKvStrategies) {
    names += names.empty() ? "" : ", ";
    names += KvStrategyName(strategy);
  }
  return "'" + text + "' is unknown; the strategies are " + names;
}

}  // namespace

std::string KvEvictProblem(const std::string& text) {
  if (KvEvictFromName(text).has_value()) return {};
  return "must be lru, lfu or gdsf, is " + text;
}

Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes) {
  if (const uint64_t room = FreeAddressBytes(); bytes > room) {
    return InvalidArgument("{} {} is more than the {} that `ulimit -v` leaves; give less", flag,
                           text, ShownBytes(room));
  }
  if (bytes <= MemoryBytes()) return OkStatus();
  return InvalidArgument(
      "{} {} is more than the {} MiB of memory in this machine; try {}M, half of what is free",
      flag, text, MemoryBytes() >> 20, std::max<uint64_t>(1, AvailableMemoryBytes() / 2 >> 20));
}

void AddDevice(Options& options, std::string* name) {
  options
      .Add("--device", name,
           "Device: cpu, gpu (NVIDIA), or simulated (the GPU's code on the CPU, for tests)")
      .Type("NAME")
      .Check(DeviceProblem)
      .ShowDefault()
      .Group("Machine");
}

std::optional<gpu::DeviceKind> DeviceFromName(std::string_view name) {
  if (name == "cpu") return std::nullopt;
  return name == "gpu" ? gpu::DeviceKind::kGpu : gpu::DeviceKind::kSimulated;
}

void ModelFlags::Register(Options& options) {
  AddModelPath(options, &path, &models_dir);
  AddDevice(options, &device);
  options
      .Add("--threads", &threads,
           "Worker threads (default: the physical cores, fewer for a small model)")
      .Type("N")
      .Range(1, kMaxThreads)
      .Group("Machine");
  options.Add("--isa", &isa, ("Instruction set: " + IsaNames() + " (default: the best)").c_str())
      .Type("NAME")
      .Check(IsaProblem)
      .Group("Machine");
  options
      .Add("--numa", &numa,
           "Placement of threads and memory on NUMA nodes: auto, off, or isolate (use one node)")
      .Type("MODE")
      .Check(NumaProblem)
      .ShowDefault()
      .Group("Machine");
  options
      .Add("--cache-weights", &cache_weights,
           "Keep the repacked weights in this folder, so that the next start is faster")
      .Type("DIR")
      .Group("Machine");
  options.Add("--ctx", &context_tokens, context_help)
      .Type("N")
      .Range(least_context, kMaxContext)
      .Group("KV cache");
  options
      .Add("--kv-memory", &kv_memory,
           "KV cache size, such as 512M or 2G (default: what the contexts need, if it fits beside "
           "the weights, and at most half of the free memory)")
      .Type("SIZE")
      .Check(ByteSizeProblem)
      .Group("KV cache");
  options
      .Add("--kv-type", &kv_type,
           "KV cache quantization: f16, int8, int4, or a mix such as k=int8,v=int4")
      .Type("TYPE")
      .Check(KvTypeProblem)
      .ShowDefault()
      .Group("KV cache");
  options.Add("--kv-evict", &kv_evict, "Eviction policy of the KV cache: lru, lfu or gdsf")
      .Type("NAME")
      .Check(KvEvictProblem)
      .ShowDefault()
      .Group("KV cache");
  options
      .Add("--kv-strategy", &kv_strategy,
           "KV allocation strategy: static, dynamic, shared or paged; the last two have prefix "
           "caching (docs/STRATEGIES.md)")
      .Type("NAME")
      .Check(StrategyProblem)
      .ShowDefault()
      .Group("KV cache");
}

Status ModelFlags::Fetch(bool with_head) {
  const bool is_named = !encoder_flags.path.empty();
  KV_RETURN_IF_ERROR(
      FetchModelToLoad(this, models_dir, {!encoder_flags.off && !is_named, with_head}));
  if (encoder_flags.off || !is_named) return OkStatus();
  ModelPath named = {encoder_flags.path, ""};
  KV_RETURN_IF_ERROR(
      WithPrefix(FetchModel(&named, models_dir, WithoutType::kOriginal), "--mmproj"));
  encoder_flags.path = named.quantized_from.empty() ? named.path : named.quantized_from;
  return OkStatus();
}

StatusOr<int> ApplyMachineFlags(const ModelFlags& flags) {
  if (!flags.isa.empty()) {
    const std::optional<Isa> isa = IsaFromName(flags.isa);
    if (isa.has_value()) SetActiveIsa(*isa);  // The option's check has seen that it runs here.
  }
  return flags.threads > 0 ? flags.threads : std::min(WorkerTeam::UsableCores(), kMaxThreads);
}

StatusOr<std::unique_ptr<WorkerTeam>> StartTeam(const ModelFlags& flags, int thread_count) {
  if (flags.numa == "off" || flags.device != "cpu" || thread_count == 1) {
    return WorkerTeam::Create(thread_count);
  }
  StatusOr<std::vector<NumaNode>> nodes =
      FindNumaNodes(flags.numa == "isolate" ? NumaScope::kCurrentNode : NumaScope::kAllNodes);
  if (!nodes.ok())
    LogLine(fmt::format("NUMA: no placement, because {}", MessageOf(nodes.status())));
  // With fewer workers than nodes, all such processes would crowd on the same nodes.
  if (!nodes.ok() || nodes->empty() || thread_count < std::ssize(*nodes)) {
    return WorkerTeam::Create(thread_count);
  }
  if (flags.threads == 0) {
    thread_count = std::min(thread_count, static_cast<int>(nodes->front().cores.total));
  }
  std::string shares;
  for (const NumaNode& node : *nodes) {
    shares += fmt::format("{}{} on node {}", shares.empty() ? "" : ", ",
                          node.cores.Of(static_cast<uint32_t>(thread_count)).size(), node.id);
  }
  LogLine(fmt::format("NUMA: worker threads: {}{}", shares,
                      MaySetMemoryPolicy()
                          ? ""
                          : "; the KV cache is not interleaved, because the system forbids mbind "
                            "(a container needs CAP_SYS_NICE)"));
  return WorkerTeam::Create(thread_count, *std::move(nodes));
}

}  // namespace kvasir
