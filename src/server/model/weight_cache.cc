#include "server/model/weight_cache.h"

#include <cstdlib>
#include <mutex>
#include <optional>
#include <string>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "hub/kept_models.h"
#include "hub/weight_file.h"
#include "io/log.h"
#include "server/model/model_room.h"
#include "server/model/table_files.h"

namespace kvasir {
namespace {

using FoundWeights = StatusOr<std::optional<RepackedWeights>>;

// The step cannot go on, and none of its results has left the process.
void EndForDamage(const Status& damage) {
  static std::once_flag said;
  std::call_once(said, [&] { PrintError("kvasir: {}\n", MessageOf(damage)); });
  std::_Exit(kExitFailure);
}

FoundWeights WriteAndMap(WeightFile& file, const WeightsLoadOptions& loading) {
  KV_RETURN_IF_ERROR(file.Write(loading));
  FoundWeights weights = file.Map();
  if (!weights.ok() || weights->has_value()) return weights;
  return Internal("the repacked file changed right after it was written");
}

std::string WeightFilePath(const ModelSource& source, const ModelFlags& flags) {
  const std::string& first = source.files()[0].path();
  return flags.cache_weights.empty() ? RepackedPath(ModelsFolder(flags.models_dir), first)
                                     : CachedWeightsPath(flags.cache_weights, first);
}

struct WeightSupply {
  const ModelSource& source;
  const ModelFlags& flags;
  const WeightsLoadOptions& loading;
  const ModelConfig& config;
  WorkerTeam& team;

  std::string path() const { return WeightFilePath(source, flags); }

  StatusOr<WeightFile> File(bool pages_experts) const {
    return WeightFile::For(source, config, team, {path(), pages_experts, EndForDamage, LogLine});
  }

  FoundWeights InMemory() const {
    KV_RETURN_IF_ERROR(CheckRoomFor(source, FreeAddressBytes(), /*may_map_experts=*/false));
    return std::nullopt;
  }

  FoundWeights Cached() const {
    StatusOr<WeightFile> file = File(/*pages_experts=*/false);
    if (!file.ok()) return WithPrefix(file.status(), "--cache-weights");
    FoundWeights weights = file->Map();
    if (!weights.ok() || weights->has_value()) return weights;
    KV_RETURN_IF_ERROR(InMemory().status());
    weights = WriteAndMap(*file, loading);
    if (weights.ok()) return weights;
    PrintError("kvasir: --cache-weights: {}; going on without it\n", MessageOf(weights.status()));
    return std::nullopt;
  }

  FoundWeights MapExperts() const {
    KV_ASSIGN_OR_RETURN(WeightFile file, File(/*pages_experts=*/true));
    KV_ASSIGN_OR_RETURN(std::optional<RepackedWeights> weights, file.Map());
    LogLine(fmt::format(
        "the model does not fit into the available memory, so its experts are mapped from {}, "
        "which {} {} of disk space",
        path(), weights ? "takes" : "is written now and needs", ShownBytes(file.weight_bytes())));
    if (weights.has_value()) return weights;
    return WriteAndMap(file, loading);
  }

  FoundWeights Paged() const {
    KV_RETURN_IF_ERROR(CheckRoomFor(source, FreeAddressBytes()));
    FoundWeights weights = MapExperts();
    if (weights.ok()) return weights;
    const std::string problem = fmt::format(
        "its experts cannot be mapped: {}; make room, or name another folder with --cache-weights",
        MessageOf(weights.status()));
    if (Weights::Outline(source.gguf(), config).packed_bytes() >
        flags.StatedBytesOr(AvailableMemoryBytes()) + SwapBytes()) {
      return ResourceExhausted("it does not fit into the available memory, and {}", problem);
    }
    LogLine("warning: the model barely fits into memory, and " + problem);
    return InMemory();
  }
};

}  // namespace

void UseWeightFile(const ModelSource& source, const ModelFlags& flags, bool maps_experts,
                   WeightsLoadOptions& loading) {
  UseTableFiles(source, DigestNotePath(WeightFilePath(source, flags)), EndForDamage, loading);
  loading.repacked = [&source, &flags, maps_experts, loading](const ModelConfig& config,
                                                              WorkerTeam& team) {
    const WeightSupply supply = {source, flags, loading, config, team};
    if (maps_experts) return supply.Paged();
    return flags.cache_weights.empty() ? supply.InMemory() : supply.Cached();
  };
}

}  // namespace kvasir
