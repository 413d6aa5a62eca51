// AdapterPlan: a model's unmerged adapters, opened and checked before any weights are read.
#ifndef KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_
#define KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "engine/loaded_model.h"
#include "engine/memory_plan.h"
#include "model/adapter_source.h"
#include "request/adapter.h"
#include "server/model/model_flags.h"

namespace kvasir {

class AdapterPlan {
 public:
  // For flags.adapters.fetched. Errors begin with the adapter's path.
  static StatusOr<AdapterPlan> Open(const ModelFlags& flags, const GgufFile& base);

  // Their digests are set only in the result of Load.
  const std::vector<Adapter>& adapters() const { return adapters_; }
  const AdapterSource& source(uint32_t id) const { return sources_[id]; }

  // Adds the adapters, and their working memory in steps of `max_rows`.
  void AddNeeds(uint32_t max_rows, MemoryNeeds& needs) const;
  // Logs their warnings, and closes their files.
  StatusOr<std::vector<Adapter>> Load(LoadedModel& model) &&;

 private:
  Status Add(const AdapterPath& path, const GgufFile& base, const Weights& outline);

  ModelConfig config_;
  std::vector<Adapter> adapters_;
  std::vector<AdapterSource> sources_;
  std::vector<std::string> warnings_;
  uint64_t bytes_ = 0;
  uint32_t max_padded_rank_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_
