// WeightFile: a model's repacked weights on the disk, for faster starts and for experts that do not fit
// into memory.
//
// The file has Weights::bytes(), a table with a checksum for each piece of them, and a trailer. The
// trailer has the model's digest, and a checksum of the table and the layout. No byte is computed
// with before it was verified. The file appears only when it is complete.
// Thread: one; any for the result of Map. Several processes may share the file.
#ifndef KVASIR_HUB_WEIGHT_FILE_H_
#define KVASIR_HUB_WEIGHT_FILE_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/status.h"
#include "base/worker_team.h"
#include "hub/model_source.h"
#include "hub/source_digest.h"
#include "io/writer_lock.h"
#include "model/weights.h"

namespace kvasir {

class WeightFile {
 public:
  struct Options {
    std::string path;
    // Experts are paged in and verified at first use, and the other weights are copied into memory.
    bool pages_experts = false;
    // A step that finds damage removes the file and calls this, which must not return.
    std::function<void(const Status&)> on_damage;
    std::function<void(std::string_view)> log;
    // If Linux maps the file in small pages, a thread moves the weights into huge ones meanwhile.
    bool needs_huge_pages = false;
    LowBits low_bits = LowBits::kWide;  // As in the options of Write.
  };

  // Creates the file's folder if it is missing. The references must outlive this object.
  static StatusOr<WeightFile> For(const ModelSource& source, const ModelConfig& config,
                                  WorkerTeam& team, Options options);

  uint64_t weight_bytes() const { return weight_bytes_; }

  // nullopt if the file is missing, damaged, or made for other tensors or another layout. Other
  // processes then wait in Map until this object is destroyed, so that only one of them writes.
  StatusOr<std::optional<RepackedWeights>> Map();

  // Replaces the file, with little memory. kResourceExhausted if the disk lacks the room.
  // REQUIRES: ModelSource::Connect has set up `loading`.
  Status Write(const WeightsLoadOptions& loading) const;

 private:
  WeightFile(const ModelSource& source, const ModelConfig& config, WorkerTeam& team,
             Options options);
  StatusOr<std::optional<RepackedWeights>> TryMap() const;
  bool IsOfSource(const CachedDigest& origin) const;

  const ModelSource& source_;
  const ModelConfig& config_;
  WorkerTeam& team_;
  Options options_;
  uint64_t weight_bytes_ = 0;
  uint64_t expert_bytes_ = 0;
  uint64_t layout_hash_ = 0;
  std::unique_ptr<WriterLock> lock_;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_WEIGHT_FILE_H_
