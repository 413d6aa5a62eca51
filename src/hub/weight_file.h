// WeightFile: a model's repacked weights on the disk, for faster starts and for experts that do not fit
// into memory.
//
// The file has Weights::bytes(), a table with a checksum for each piece of them, and a trailer. The
// trailer's checksum covers the table, the version of the model's files and this program. No byte is
// computed with before it was verified. The file appears only when it is complete.
// Thread: one; any for the result of Map. Several processes may share the file.
#ifndef KVASIR_HUB_WEIGHT_FILE_H_
#define KVASIR_HUB_WEIGHT_FILE_H_

#include <cstdint>
#include <functional>
#include <optional>
#include <string>

#include "base/status.h"
#include "base/worker_team.h"
#include "hub/model_source.h"
#include "model/weights.h"

namespace kvasir {

class WeightFile {
 public:
  struct Options {
    std::string path;
    // If set, experts are paged in and verified at first use, and the other weights are copied into
    // memory. A worker that finds damage removes the file and calls this, which must not return.
    std::function<void(const Status&)> on_damaged_expert = {};
  };

  // Creates the file's folder if it is missing. The references must outlive this object.
  static StatusOr<WeightFile> For(const ModelSource& source, const ModelConfig& config,
                                  WorkerTeam& team, Options options);

  uint64_t weight_bytes() const { return weight_bytes_; }

  // nullopt if the file is missing, damaged, or made for another model or program.
  StatusOr<std::optional<RepackedWeights>> Map() const;

  // Replaces the file, with little memory. kResourceExhausted if the disk lacks the room.
  // REQUIRES: ModelSource::Connect has set up `loading`.
  Status Write(const WeightsLoadOptions& loading) const;

 private:
  WeightFile(const ModelSource& source, const ModelConfig& config, WorkerTeam& team,
             Options options);

  const ModelSource& source_;
  const ModelConfig& config_;
  WorkerTeam& team_;
  Options options_;
  uint64_t weight_bytes_ = 0;
  uint64_t expert_bytes_ = 0;
  uint64_t origin_hash_ = 0;  // Identifies this program and the version of the model's files.
};

}  // namespace kvasir

#endif  // KVASIR_HUB_WEIGHT_FILE_H_
