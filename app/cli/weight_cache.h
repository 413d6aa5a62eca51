// WeightCache: a file with a model's repacked weights, so that the next start can skip repacking.
//
// The file has the bytes of Weights::bytes(), then the model's digest, then a checksum. The checksum also
// covers the version of the model file and this program. So a file that is damaged, or that belongs to
// another model file or build, is never used. Each model path has one file, which is replaced as a whole.
// Thread: one. Several processes may share the folder.
#ifndef KVASIR_APP_CLI_WEIGHT_CACHE_H_
#define KVASIR_APP_CLI_WEIGHT_CACHE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/status.h"
#include "base/worker_team.h"
#include "io/mapped_file.h"
#include "model/weights.h"

namespace kvasir {

class WeightCache {
 public:
  // Creates the folder if it is missing.
  static StatusOr<WeightCache> Open(const std::string& folder, const std::vector<MappedFile>& files,
                                    int thread_count);

  // Reads and checks the whole file. Returns nullopt if there is none, or if it must not be used.
  std::optional<RepackedWeights> Read();
  Status Write(const Weights& weights);

 private:
  WeightCache() = default;
  uint64_t Checksum(std::span<const std::byte> bytes, const Digest& digest);

  std::string path_;
  uint64_t source_hash_ = 0;  // Identifies this program and the version of the model file.
  std::unique_ptr<WorkerTeam> team_;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_WEIGHT_CACHE_H_
