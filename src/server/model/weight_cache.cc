#include "server/model/weight_cache.h"

#include <cstdlib>
#include <filesystem>
#include <memory>
#include <mutex>
#include <optional>
#include <string>
#include <utility>

#include "base/byte_size.h"
#include "base/control_characters.h"
#include "base/machine_share.h"
#include "base/standard_streams.h"
#include "hub/file_names.h"
#include "hub/quantized_copy.h"
#include "hub/weight_file.h"
#include "io/address_limits.h"
#include "io/log.h"
#include "io/terminal.h"
#include "server/model/model_room.h"
#include "server/model/table_files.h"

namespace kvasir {
namespace {

using FoundWeights = StatusOr<std::optional<RepackedWeights>>;

// The step cannot go on, and none of its results has left the process.
void EndForDamage(const Status& damage) {
  static std::once_flag said;
  std::call_once(said, [&] {
    WriteLastWords({"kvasir: ", WithEscapedControls(MessageOf(damage)), "\n"});
  });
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
  return NamesWeightFolder(flags) ? CachedWeightsPath(flags.cache_weights, first)
                                  : RepackedPath(ModelsFolder(flags.models_dir), first);
}

// Suggests --cache-weights after weights were repacked slowly.
class SlowStartHint {
 public:
  // `problem` is why the default file was not written, if there is one for this model.
  void Begin(uint64_t weight_bytes, const Status& problem) {
    if (weight_bytes >= kMinBytes) began_s_ = NowSeconds();
    if (!problem.ok()) problem_ = fmt::format(" ({})", MessageOf(problem));
  }

  void End() {
    if (!began_s_.has_value()) return;
    const double seconds = NowSeconds() - *std::exchange(began_s_, std::nullopt);
    if (seconds < kMinSeconds) return;
    LogLine(fmt::format(
        "repacking the weights took {:.1f} s{}; --cache-weights DIR keeps them for faster starts",
        seconds, problem_));
  }

 private:
  static constexpr uint64_t kMinBytes = uint64_t{256}
                                        << 20;  // Less is slow only on a busy machine.
  static constexpr double kMinSeconds = 1.0;

  std::optional<double> began_s_;
  std::string problem_;
};

struct WeightSupply {
  const ModelSource& source;
  const ModelFlags& flags;
  const WeightsLoadOptions& loading;
  const ModelConfig& config;
  WorkerTeam& team;

  std::string path() const { return WeightFilePath(source, flags); }

  StatusOr<WeightFile> File(bool pages_experts) const {
    // Servers that name a folder share the file's memory, which a move would end.
    const bool needs_huge_pages = !NamesWeightFolder(flags) && !flags.gpu().has_value();
    return WeightFile::For(
        source, config, team,
        {path(), pages_experts, EndForDamage, LogLine, needs_huge_pages, loading.low_bits});
  }

  FoundWeights InMemory() const {
    KV_RETURN_IF_ERROR(
        CheckRoomFor(source, FreeAddressBytes(), /*may_map_experts=*/false, loading.low_bits));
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

  // The error says why the weights come from no file, which the user has not asked for.
  FoundWeights Unasked() const {
    constexpr uint64_t kMinFreeCopies = 5;
    const std::string models_folder = ModelsFolder(flags.models_dir);
    if (!QuantizedCopy::IsKept(source.files()[0].path(), models_folder)) return std::nullopt;
    if (AreAddressesLimited()) return std::nullopt;
    KV_ASSIGN_OR_RETURN(WeightFile file, File(/*pages_experts=*/false));
    KV_ASSIGN_OR_RETURN(std::optional<RepackedWeights> weights, file.Map());
    if (weights.has_value()) return weights;
    std::error_code error;
    std::filesystem::remove(path(), error);  // It is damaged, or has another layout.
    const auto disk = std::filesystem::space(std::filesystem::path(path()).parent_path(), error);
    if (error || disk.available < kMinFreeCopies * file.weight_bytes()) {
      return ResourceExhausted("keeping them needs {} of free disk space in {}",
                               ShownBytes(kMinFreeCopies * file.weight_bytes()), models_folder);
    }
    return WriteAndMap(file, loading);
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
    KV_RETURN_IF_ERROR(
        CheckRoomFor(source, FreeAddressBytes(), /*may_map_experts=*/true, loading.low_bits));
    FoundWeights weights = MapExperts();
    if (weights.ok()) return weights;
    const std::string problem = fmt::format(
        "its experts cannot be mapped: {}; make room, or name another folder with --cache-weights",
        MessageOf(weights.status()));
    if (Weights::Outline(source.gguf(), config, loading.low_bits).packed_bytes() >
        flags.StatedBytesOr(AvailableMemoryBytes()) + SwapBytes()) {
      return ResourceExhausted("it does not fit into the available memory, and {}", problem);
    }
    LogLine("warning: the model barely fits into memory, and " + problem);
    return InMemory();
  }
};

}  // namespace

bool NamesWeightFolder(const ModelFlags& flags) {
  return !flags.cache_weights.empty() && flags.cache_weights != "off";
}

void UseWeightFile(const ModelSource& source, const ModelFlags& flags, bool maps_experts,
                   WeightsLoadOptions& loading) {
  UseTableFiles(source, DigestNotePath(WeightFilePath(source, flags)), EndForDamage, loading);
  const auto hint = std::make_shared<SlowStartHint>();
  loading.repacked = [&source, &flags, maps_experts, loading, hint](
                         const ModelConfig& config, WorkerTeam& team) -> FoundWeights {
    const WeightSupply supply = {source, flags, loading, config, team};
    if (maps_experts) return supply.Paged();
    if (NamesWeightFolder(flags)) return supply.Cached();
    KV_RETURN_IF_ERROR(supply.InMemory().status());
    if (flags.cache_weights == "off") return std::nullopt;
    FoundWeights weights = supply.Unasked();
    if (weights.ok() && weights->has_value()) return weights;
    hint->Begin(source.gguf().tensor_bytes(), weights.status());
    return std::nullopt;
  };
  loading.check_source = [check = loading.check_source, hint] {
    hint->End();
    return check();
  };
}

}  // namespace kvasir
