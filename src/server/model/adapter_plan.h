// AdapterPlan: a model's unmerged adapters, opened and checked before the model's weights are loaded.
//
// Errors begin with the adapter's name and path. With AdapterFlags::fail_alone, such an error becomes
// the adapter's problem instead. It then keeps its id, and has no factors.
#ifndef KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_
#define KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"
#include "hub/adapter_text.h"
#include "model/adapter_source.h"
#include "request/adapter.h"
#include "server/model/model_flags.h"

namespace kvasir {

class AdapterPlan {
 public:
  // For flags.adapters.fetched. `base` must outlive the plan.
  static StatusOr<AdapterPlan> Open(const ModelFlags& flags, const ModelSource& base);
  // The same from headers alone, which is enough for AddNeeds.
  static StatusOr<AdapterPlan> Outline(const ModelFlags& flags, const ModelSource& base);

  // Their digests are set only by ReadDigests and Load.
  const std::vector<Adapter>& adapters() const { return adapters_; }
  const AdapterSource& source(uint32_t id) const { return sources_[id]; }
  // By id, after Load. Null if the base's applies.
  const std::vector<std::shared_ptr<const TextModel>>& texts() const { return texts_; }

  // Adds the adapters, and their working memory in steps of `max_rows`.
  void AddNeeds(uint32_t max_rows, MemoryNeeds& needs) const;
  Status ReadDigests();
  // Logs their warnings and problems, and closes their files.
  Status Load(LoadedModel& model);

 private:
  struct SharedText {
    AdapterText read;
    std::shared_ptr<const TextModel> loaded = nullptr;
  };

  // Leaves out the adapters that have a problem.
  Status ForEach(const std::function<Status(Adapter&)>& step);
  Status Settle(Adapter& adapter, const Status& status);
  Status ReadHeader(Adapter& adapter, const ModelSource& base, const Weights& outline);
  Status CheckCopies(const Adapter& adapter, const ModelSource* original);
  Status ReadTextFiles(Adapter& adapter, const GgufFile& base, const ModelPreset& preset);
  Status LoadOne(Adapter& adapter, LoadedModel& model);

  AdapterFlags flags_;
  ModelConfig config_;
  std::vector<Adapter> adapters_;
  std::vector<AdapterSource> sources_;
  std::vector<std::vector<std::string>> warnings_;
  std::vector<std::shared_ptr<const TextModel>> texts_;
  // Adapters of one trainer mostly have equal files, and a tokenizer is slow to read and large.
  std::map<BlockHash, std::string> text_digests_;   // By the digest of the files.
  std::map<std::string, SharedText> shared_texts_;  // By Adapter::text_digest.
  uint64_t bytes_ = 0;
  uint32_t max_padded_rank_ = 0;
};

// Finds from headers what would keep the ADAPTER of a model from Ollama from loading. OK without one.
Status CheckOllamasAdapter(const ModelPreset& preset, const ModelSource& base);
// For a command that would compute with the base alone.
Status RefuseOllamasAdapter(const ModelPath& model);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_ADAPTER_PLAN_H_
