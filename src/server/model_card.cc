#include "server/model_card.h"

#include <sys/stat.h>

#include <algorithm>
#include <cmath>
#include <map>
#include <nlohmann/json.hpp>

#include "base/json.h"
#include "engine/sampling/recommended_sampling.h"
#include "model/config/model_config.h"
#include "model/config/quantize_plan.h"
#include "model/encoder/text_settings.h"
#include "server/model/vector_task.h"
#include "text/go_template/parser.h"
#include "text/infill.h"

namespace kvasir {
namespace {

// The type that the file declares, or else the format with the most bytes.
std::string_view QuantizationOf(const GgufFile& file) {
  for (const QuantizeType& type : QuantizeTypes()) {
    if (file.FindUint("general.file_type") == type.file_type) return type.name;
  }
  std::map<WeightFormat, uint64_t> bytes = {{WeightFormat::kF32, 0}};
  for (const GgufTensor& tensor : file.tensors()) bytes[tensor.format] += tensor.bytes.size();
  const auto most =
      std::ranges::max_element(bytes, {}, [](const auto& format) { return format.second; });
  return kWeightFormats[static_cast<size_t>(most->first)].name;
}

// The fields that a request may leave out, with the values that it then gets.
Json DefaultSampling(const ServedModel& model) {
  const auto rounded = [](float value) { return std::round(double{value} * 1e6) / 1e6; };
  Json json = {{"temperature", rounded(model.sampling.temperature)},
               {"top_p", rounded(model.sampling.top_p)},
               {"top_k", model.sampling.top_k},
               {"min_p", rounded(model.sampling.min_p)}};
  if (model.max_tokens.has_value()) json["max_tokens"] = *model.max_tokens;
  return json;
}

bool PlacesSuffix(const ChatTemplate* parsed) {
  return parsed != nullptr && parsed->go_template() != nullptr &&
         parsed->go_template()->Mentions("Suffix");
}

Json CapabilitiesOf(const GgufFile& file, const std::optional<ChatTemplate>& chat_template,
                    const ChatTemplate* spare_template) {
  if (IsMadeForVectors(file)) return Json::array({"embedding"});
  Json capabilities = Json::array({"completion"});
  if (HasInfillMarks(file) || PlacesSuffix(spare_template) ||
      (chat_template.has_value() && PlacesSuffix(&*chat_template)))
    capabilities.push_back("insert");
  if (!chat_template.has_value()) return capabilities;
  if (chat_template->shown_by_template().tools != ShownByTemplate::Tools::kNo)
    capabilities.push_back("tools");
  if (!chat_template->answer_format().thoughts.open.empty()) capabilities.push_back("thinking");
  return capabilities;
}

}  // namespace

std::string CardOf(const ModelSource& source, const std::optional<ChatTemplate>& chat_template,
                   const ChatTemplate* spare_template, const ServerConfig& config,
                   const SamplingOptions* recommended) {
  const ModelPreset& preset = config.model.preset;
  const GgufFile& file = source.gguf();
  const std::string family(file.FindString("general.architecture").value_or(""));
  uint64_t parameter_count = 0;
  for (const GgufTensor& tensor : file.tensors()) parameter_count += tensor.rows() * tensor.cols();
  struct stat first = {};
  if (!source.files().empty()) (void)::stat(source.files().front().path().c_str(), &first);
  Json card = {{"size", file.file_bytes()},
               {"modified", first.st_mtime},
               {"family", family},
               {"quantization", QuantizationOf(file)},
               {"parameter_count", parameter_count},
               {"embedding_length", file.FindUint(family + ".embedding_length").value_or(0)},
               {"capabilities", CapabilitiesOf(file, chat_template, spare_template)}};
  if (preset.is_ollamas()) card["digest"] = preset.digest;
  if (!preset.system.empty()) card["system"] = preset.system;
  if (chat_template.has_value() && chat_template->source() == preset.go_template)
    card["template"] = preset.go_template;
  if (!preset.parameters.empty()) card["parameters"] = ReadJson(preset.parameters);
  if (IsTextEncoder(file)) return DumpJson(card);
  // An embedder with an output matrix of its own, such as GritLM, also chats.
  const std::string_view task = VectorTaskOf(file);
  if (!task.empty() && file.FindTensor(kOwnHeadTensor) == nullptr) card["decoder_task"] = task;
  const SamplingOptions sampling =
      recommended != nullptr ? *recommended : RecommendedSampling(file);
  if (ServedModel model; config.SetRequestDefaults(sampling, &model).ok())
    card["default_sampling"] = DefaultSampling(model);
  return DumpJson(card);
}

}  // namespace kvasir
