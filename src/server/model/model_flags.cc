#include "server/model/model_flags.h"

#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <string>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "base/numa.h"
#include "base/worker_team.h"
#include "io/address_limits.h"
#include "io/home_path.h"
#include "io/log.h"
#include "kernels/simd/isa.h"
#include "server/model/model_room.h"

namespace kvasir {
namespace {

uint64_t MemoryBytes() {
  return static_cast<uint64_t>(::sysconf(_SC_PHYS_PAGES)) *
         static_cast<uint64_t>(::sysconf(_SC_PAGE_SIZE));
}

}  // namespace

Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes) {
  const uint64_t address_bytes = FreeAddressBytes();
  if (const uint64_t room = std::min(address_bytes, FreeDataBytes()); bytes > room) {
    return InvalidArgument("{} {} is more than the {} that `ulimit -{}` leaves; give less", flag,
                           text, ShownBytes(room), room == address_bytes ? 'v' : 'd');
  }
  if (bytes <= MemoryBytes()) return OkStatus();
  return InvalidArgument(
      "{} {} is more than the {} MiB of memory in this machine; try {}M, half of what is free",
      flag, text, MemoryBytes() >> 20, std::max<uint64_t>(1, AvailableMemoryBytes() / 2 >> 20));
}

std::optional<gpu::DeviceKind> ModelSettings::gpu() const {
  if (device.empty() || device == "cpu") return std::nullopt;
  return device == "simulated" ? gpu::DeviceKind::kSimulated : gpu::DeviceKind::kGpu;
}

Status CheckPooling(const ModelFlags& flags, const VectorSettings& vectors) {
  constexpr const char* kNames[] = {"last", "cls", "mean", "weightedmean", "max"};  // By Pooling.
  const char* const own = kNames[Index(vectors.pooling.value_or(Pooling::kLast))];
  // llama-server needs "rank" for /v1/rerank, which is always on here.
  if (flags.pooling.empty() || flags.pooling == own || flags.pooling == "rank") return OkStatus();
  return InvalidArgument(
      "--pooling {} is not supported: embeddings are pooled as the model's file or folder says, "
      "here by '{}'; leave the option out",
      flags.pooling, own);
}

StatusOr<int> ApplyMachineFlags(const ModelFlags& flags) {
  if (!flags.isa.empty()) {
    const std::optional<Isa> isa = IsaFromName(flags.isa);
    if (isa.has_value()) SetActiveIsa(*isa);  // The option's check has seen that it runs here.
  } else if (const std::vector<Isa> left_out = LeftOutIsas();
             !left_out.empty() && left_out.back() > SupportedIsas().back()) {
    LogLine(fmt::format(
        "this kvasir was built without {}, the best instruction set of this CPU, and uses {}; "
        "`./dev build` adds it",
        IsaName(left_out.back()), IsaName(ActiveIsa())));
  }
  return flags.threads > 0 ? flags.threads : WorkerTeam::UsableCores();
}

StatusOr<std::unique_ptr<WorkerTeam>> StartTeam(const ModelFlags& flags, int thread_count) {
  if (flags.numa == "off" || flags.gpu().has_value() || thread_count == 1) {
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

std::string ModelsFolder(const std::string& models_dir) {
  if (!models_dir.empty()) return models_dir;
  std::string usual = FirstVariable({"HOME"}, ".") + "/.cache/kvasir/models";
  // Releases that ignored XDG_CACHE_HOME have left their downloads in the usual folder.
  const std::string cache = UserFolder("XDG_CACHE_HOME", ".cache");
  const std::string chosen = cache + "/kvasir/models";
  if (cache.empty() || chosen == usual) return usual;
  std::error_code error;
  const bool is_in_use =
      std::filesystem::is_directory(usual, error) && !std::filesystem::is_directory(chosen, error);
  return is_in_use ? usual : chosen;
}

}  // namespace kvasir
