#include "server/model/encoder_flags.h"

#include <algorithm>
#include <memory>
#include <utility>

#include "engine/loading/loaded_model.h"
#include "hub/companions.h"
#include "io/log.h"
#include "model/vision/cpu_encoder.h"
#include "server/model/model_room.h"

namespace kvasir {

StatusOr<std::optional<EncoderPlan>> PlanEncoder(const EncoderFlags& flags, const ModelPath& model,
                                                 const ModelSource& text, uint32_t workers) {
  EncoderPlan plan;
  plan.path = !flags.path.empty()             ? flags.path
              : text.is_folder()              ? model.path
              : !model.quantized_from.empty() ? model.quantized_from
                                              : model.encoder;
  if (plan.path.empty() && !flags.off) {
    const FoundCompanion beside = FindCompanionBeside(Companion::kEncoder, model.path);
    if (beside.is_certain) {
      plan.path = beside.path;
    } else if (!beside.path.empty() && !beside.is_for_other_model) {
      return InvalidArgument(
          "the name of {} does not show that it is for this model; if it is, give it as --mmproj",
          beside.path);
    }
  }
  if (flags.off || plan.path.empty()) return std::optional<EncoderPlan>();
  // A model that cannot be read says so when it is loaded.
  const StatusOr<ModelConfig> text_config = ReadModelConfig(text.gguf());
  if (!text_config.ok()) return std::optional<EncoderPlan>();
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source,
                      ModelSource::OpenEncoder(plan.path));
  if (source == nullptr && flags.path.empty()) return std::optional<EncoderPlan>();
  if (source == nullptr) return InvalidArgument("{}: config.json has no vision_config", plan.path);
  const StatusOr<EncoderConfig> config =
      ReadEncoderConfig(source->gguf(), *text_config, flags.max_rows);
  if (!config.ok()) return source->Explain(config.status());
  if (flags.asks_for_r8()) {
    plan.type = EncoderType::kR8;
  } else if (flags.path.empty() && !model.quantized_from.empty() &&
             std::ranges::any_of(text.gguf().tensors(), IsQuantized, &GgufTensor::format)) {
    plan.type = EncoderType::kQ8_0;
  }
  plan.max_rows = config->images.max_rows;
  plan.bytes = EncoderWeights::PackedBytes(source->gguf(), *config, plan.type) +
               CpuImageEncoder::MaxJobBytes(*config, plan.type, workers);
  if (text_config->images.whole_images()) plan.whole_rows = MaxUnitRows(config->images);
  plan.family = config->family;
  plan.deep_layer_count = config->row_floats() / config->text_width - 1;
  plan.layer_count = static_cast<uint32_t>(config->layers.size());
  return std::optional(std::move(plan));
}

Status LoadEncoder(const EncoderPlan& plan, LoadedModel& model) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source,
                      ModelSource::OpenEncoder(plan.path));
  if (source == nullptr) return InvalidArgument("{}: has changed while it was read", plan.path);
  EncoderOptions options;
  options.max_rows = plan.max_rows;
  options.type = plan.type;
  source->Connect(options.loading);
  return source->Explain(WithAddressLimit(model.LoadEncoder(source->gguf(), options)));
}

void WarnOfNoImages(const Status& why) {
  if (!why.ok()) LogLine(fmt::format("warning: image input is disabled: {}", MessageOf(why)));
}

}  // namespace kvasir
