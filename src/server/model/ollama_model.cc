#include "server/model/ollama_model.h"

#include <memory>

#include "catalog/ollama_advice.h"
#include "catalog/ollama_store.h"
#include "engine/loading/text_model.h"
#include "gguf/quoted_text.h"
#include "model/config/architecture.h"
#include "model/encoder/text_settings.h"
#include "model/kv_memory.h"
#include "protocol/ollama/schema.h"
#include "server/model/adapter_plan.h"
#include "server/model/model_flags.h"
#include "server/model/model_room.h"
#include "server/model/model_templates.h"

namespace kvasir {
namespace {

// What loading finds before it reads the weights.
Status CheckHeaderLoads(const GgufFile& file) {
  uint32_t row_count = 0;
  if (IsTextEncoder(file)) {
    KV_ASSIGN_OR_RETURN(const TextEncoderSettings settings, ReadTextEncoderSettings(file));
    row_count = settings.vocab_size;
  } else if (const auto name = file.FindString("general.architecture");
             name.has_value() && FindArchitecture(*name) == nullptr) {
    // The usual error lists all architectures, which would hide the advice in `kvasir list`.
    return Unimplemented("the architecture {} is not supported", Quoted(*name));
  } else {
    KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(file));
    KV_RETURN_IF_ERROR(KvLayoutFor(config, LoadedModelOptions().block_tokens, {}).Validate());
    row_count = config.vocab_size;
  }
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<TextModel> text, TextModel::Load(file));
  if (text->tokenizer().vocab_size() <= row_count) return OkStatus();
  return InvalidArgument("the tokenizer has more tokens than the embedding has rows");
}

Status CheckOllamaModel(const LocalModel& model, const std::string& models_dir) {
  KV_RETURN_IF_ERROR(CheckLinkedWeights(model, ModelsFolder(models_dir)));
  KV_RETURN_IF_ERROR(model.problem);
  KV_RETURN_IF_ERROR(ReadOllamaParameters(model.files.preset.parameters, {}).status());
  const StatusOr<std::unique_ptr<ModelSource>> source = ModelSource::Open(model.files);
  const Status status = source.ok() ? CheckHeaderLoads((*source)->gguf()) : source.status();
  if (!status.ok()) {
    return Unimplemented(
        "Kvasir cannot read its file, which may be a variant for Ollama alone ({}); {}",
        MessageOf(status), AdviceOnOllamaVariant(model));
  }
  KV_RETURN_IF_ERROR(CheckOllamasAdapter(model.files.preset, **source));
  return CheckRoomFor(**source);
}

}  // namespace

StatusOr<LocalModel> ServableOllamaModel(const LocalModel& model, const std::string& models_dir) {
  const Status status = CheckOllamaModel(model, models_dir);
  if (status.ok()) return model;
  for (LocalModel other : model.alternatives) {
    other.name = model.name;
    other.owns_short_name = model.owns_short_name;
    if (CheckOllamaModel(other, models_dir).ok()) return other;
  }
  return status;
}

Status CheckOllamaModelChats(const LocalModel& model) {
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(model.files));
  KV_ASSIGN_OR_RETURN(const ModelTemplates templates,
                      PreviewTemplates(source->gguf(), model.files.preset, /*own_source=*/""));
  if (templates.chat.has_value() || IsTextEncoder(source->gguf())) return OkStatus();
  return Unimplemented(
      "it cannot chat without --chat-template, because its file has no working chat template; {}",
      AdviceOnOllamaVariant(model));
}

}  // namespace kvasir
