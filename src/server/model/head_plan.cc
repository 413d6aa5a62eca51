#include "server/model/head_plan.h"

#include <utility>

#include "hub/companions.h"

namespace kvasir {

StatusOr<HeadPlan> HeadPlan::Find(const ModelPath& path, const ModelSource& model,
                                  std::unique_ptr<ModelSource> draft, uint32_t context_tokens) {
  HeadPlan plan;
  plan.own_source = std::move(draft);
  if (plan.own_source == nullptr && model.has_mtp_folder()) {
    const std::string& folder = path.quantized_from.empty() ? path.path : path.quantized_from;
    KV_ASSIGN_OR_RETURN(plan.own_source, ModelSource::OpenMtpLayer(folder));
  }
  if (plan.own_source == nullptr && !model.is_folder() && !DraftHeadFile::IsIn(model.gguf())) {
    const FoundCompanion head = path.head.empty() ? FindCompanionBeside(Companion::kHead, path.path)
                                                  : FoundCompanion{path.head, true};
    if (head.is_certain) {
      KV_ASSIGN_OR_RETURN(plan.own_source, ModelSource::Open(head.path));
    }
  }
  plan.source = plan.own_source != nullptr ? plan.own_source.get() : &model;
  if (!DraftHeadFile::IsIn(plan.source->gguf())) return plan;
  const StatusOr<ModelConfig> config = ReadModelConfig(model.gguf(), context_tokens);
  if (!config.ok()) return plan;
  StatusOr<DraftHeadFile> file = DraftHeadFile::Read(plan.source->gguf(), *config);
  if (!file.ok()) return plan.source->Explain(file.status());
  plan.file = std::make_shared<const DraftHeadFile>(*std::move(file));
  return plan;
}

Status HeadPlan::Load(LoadedModel& model) const {
  WeightsLoadOptions loading;
  source->Connect(loading);
  return model.LoadHead(*file, loading);
}

}  // namespace kvasir
