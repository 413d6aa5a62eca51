#include "hub/folder_weights.h"

#include <nlohmann/json.hpp>
#include <string>
#include <vector>

#include "base/strings.h"
#include "gguf/quoted_text.h"
#include "hub/repo_name.h"
#include "io/text_file.h"
#include "model/config/encoders.h"
#include "model/config/quantize_plan.h"

namespace kvasir {
namespace {

constexpr std::string_view kQuantizationKey = "quantization_config|compression_config|quantization";

WeightFormat DtypeOf(const HubConfig& config, const HubConfig& text) {
  for (const HubConfig* object : {&config, &text}) {
    const SortedJson* type = object->Find("dtype|torch_dtype");
    if (type == nullptr) continue;
    if (*type == "bfloat16") return WeightFormat::kBF16;
    if (*type == "float16") return WeightFormat::kF16;
    if (*type == "float32") return WeightFormat::kF32;
  }
  return IsEncoderConfig(config) ? WeightFormat::kF32 : WeightFormat::kBF16;
}

void ReadBlockSize(const HubConfig& config, std::string_view key, Fp8Settings& fp8) {
  if (!config.Has(key)) return;
  const std::vector<int32_t> sizes = config.Counts(key);
  if (sizes.size() != 2 || sizes[0] == 0 || sizes[1] == 0) {
    return config.Fail(key, "is not two numbers of at least 1");
  }
  fp8.block_rows = static_cast<uint32_t>(sizes[0]);
  fp8.block_cols = static_cast<uint32_t>(sizes[1]);
}

// The name of what is not plain FP8 in a folder of compressed-tensors, or an empty one.
std::string OtherCompression(const HubConfig& settings, Fp8Settings& fp8) {
  const HubConfig groups = settings.Child("config_groups");
  for (const auto& group : groups.json().items()) {
    const HubConfig weights = groups.Child(group.key()).Child("weights");
    if (weights.json().empty()) continue;
    const bool is_float = weights.Text("type", "int") == "float";
    const uint32_t bits = weights.Count("num_bits", 8);
    if (!is_float || bits != 8) {
      return fmt::format("compressed-tensors in {}{}", is_float ? "FP" : "INT", bits);
    }
    ReadBlockSize(weights, "block_structure", fp8);
  }
  // Such weights are right only together with rotations of the activations.
  if (!settings.Child("transform_config").json().empty()) {
    return "compressed-tensors with transforms";
  }
  return {};
}

// The name of the method if it cannot be read, or an empty one.
std::string ReadMethod(const HubConfig& settings, FolderWeights& weights) {
  const std::string method = UpperCase(settings.Text("quant_method", ""));
  const std::string algorithm = UpperCase(settings.Text("quant_algo", ""));  // Model Optimizer's.
  weights.quantized_type = method == "MXFP4" ? "MXFP4" : "FP8";
  ReadBlockSize(settings, "weight_block_size", weights.fp8);
  if (!algorithm.empty()) {
    return algorithm == "FP8" || algorithm == "FP8_PER_CHANNEL_PER_TOKEN" ? "" : Quoted(algorithm);
  }
  if (method == "FP8" || method == "FBGEMM_FP8" || method == "MXFP8" || method == "MXFP4")
    return {};
  if (method == "COMPRESSED-TENSORS") return OtherCompression(settings, weights.fp8);
  if (!method.empty()) return Quoted(settings.Text("quant_method"));
  if (settings.Has("load_in_4bit|load_in_8bit")) return "'bitsandbytes'";
  return settings.Has("group_size") && settings.Has("bits") ? "MLX" : "an unnamed method";
}

// The errors of a config.json are reported when its folder is opened.
FolderWeights WeightsOfFolder(const std::string& folder) {
  const auto config = HubConfig::Parse("", ReadText(folder + "/config.json").value_or(""));
  return config.ok() ? ReadFolderWeights(*config) : FolderWeights();
}

}  // namespace

bool IsEncoderConfig(const HubConfig& config) {
  const std::string type = config.Text("model_type", "");
  const bool is_gemma = type == "gemma2" || type.starts_with("gemma3");
  return is_gemma ? config.Flag("use_bidirectional_attention", false) : IsEncoder(type);
}

FolderWeights ReadFolderWeights(const HubConfig& config) {
  const HubConfig text = config.Child("text_config");
  FolderWeights weights;
  if (IsEncoderConfig(config)) weights.default_type = "R8";
  weights.fp8.format = DtypeOf(config, text);
  for (const HubConfig* object : {&config, &text}) {
    if (!object->Has(kQuantizationKey)) continue;
    const std::string other = ReadMethod(object->Child(kQuantizationKey), weights);
    if (other.empty()) continue;
    // Inkling names Model Optimizer, but has a layout of its own.
    if (other == Quoted("NVFP4") && config.Text("model_type", "").starts_with("inkling2")) {
      weights.quantized_type = "NVFP4";
      continue;
    }
    weights.quantized_type = {};
    object->Refuse(
        kQuantizationKey,
        fmt::format("says that the weights are quantized with {}, which cannot be read; {}", other,
                    kReadableFolderAdvice));
  }
  return weights;
}

std::string StoredType(const std::string& folder) {
  const FolderWeights weights = WeightsOfFolder(folder);
  return std::string(weights.quantized_type.empty() ? TraitsOf(weights.fp8.format).name
                                                    : weights.quantized_type);
}

std::string DefaultFolderType(const std::string& folder) {
  return std::string(WeightsOfFolder(folder).default_type);
}

bool IsStoredType(const std::string& folder, const std::string& type) {
  return type == StoredType(folder) || type == TraitsOf(WeightsOfFolder(folder).fp8.format).name;
}

std::string QuantizeTypeNames() { return JoinTexts(QuantizeTypes(), ", ", &QuantizeType::name); }

Status CheckFolderType(const std::string& folder, const std::string& type) {
  if (IsStoredType(folder, type) || FindQuantizeType(type) != nullptr) return OkStatus();
  return InvalidArgument(
      "cannot make the type {}; write {} after the colon for the original, or one of {}", type,
      StoredType(folder), QuantizeTypeNames());
}

}  // namespace kvasir
