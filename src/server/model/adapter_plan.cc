#include "server/model/adapter_plan.h"

#include <algorithm>
#include <utility>

#include "hub/gguf_adapter.h"
#include "hub/peft_adapter.h"
#include "io/log.h"
#include "model/encoder/text_settings.h"

namespace kvasir {

StatusOr<AdapterPlan> AdapterPlan::Open(const ModelFlags& flags, const GgufFile& base) {
  const std::vector<AdapterPath>& paths = flags.adapters.fetched;
  AdapterPlan plan;
  if (paths.empty()) return plan;
  if (IsTextEncoder(base) || flags.device != "cpu") {
    return Unimplemented("{}: {} cannot apply an adapter per request; {}", paths.front().typed,
                         IsTextEncoder(base) ? "an encoder" : "a GPU", kMergeAdvice);
  }
  StatusOr<ModelConfig> config = ReadModelConfig(base);
  if (!config.ok()) return WithPrefix(config.status(), flags.shown());
  plan.config_ = *std::move(config);
  const Weights outline = Weights::Outline(base, plan.config_);
  for (const AdapterPath& path : paths) {
    KV_RETURN_IF_ERROR(WithPrefix(plan.Add(path, base, outline), path.typed));
  }
  return plan;
}

Status AdapterPlan::Add(const AdapterPath& path, const GgufFile& base, const Weights& outline) {
  std::vector<std::string> warnings;
  KV_ASSIGN_OR_RETURN(AdapterSource source,
                      path.base_config.empty()
                          ? ReadGgufAdapter(path.path, base)
                          : ReadPeftAdapter(path.path, path.base_config, base, warnings));
  KV_ASSIGN_OR_RETURN(const AdapterWeights::Size size,
                      AdapterWeights::Measure(source, config_, outline));
  bytes_ += size.bytes;
  max_padded_rank_ = std::max(max_padded_rank_, size.max_padded_rank);
  for (const std::string& warning : warnings) {
    warnings_.push_back(fmt::format("warning: {}: {}", path.typed, warning));
  }
  const auto id = static_cast<uint32_t>(adapters_.size());
  adapters_.push_back({id, path.name, path.typed, path.is_default, {}, source.invocation});
  sources_.push_back(std::move(source));
  return OkStatus();
}

void AdapterPlan::AddNeeds(uint32_t max_rows, MemoryNeeds& needs) const {
  if (adapters_.empty()) return;
  needs.adapter_bytes = bytes_;
  needs.working_bytes += CpuAdapters::ScratchBytes(
      config_, std::max(max_rows, needs.long_step_rows), max_padded_rank_);
}

StatusOr<std::vector<Adapter>> AdapterPlan::Load(LoadedModel& model) && {
  for (const std::string& warning : warnings_) LogLine(warning);
  for (Adapter& adapter : adapters_) {
    const AdapterSource source = std::move(sources_[adapter.id]);
    KV_RETURN_IF_ERROR(WithPrefix(model.LoadAdapter(source), adapter.path));
    adapter.digest = model.adapters().back().digest();
  }
  return std::move(adapters_);
}

}  // namespace kvasir
