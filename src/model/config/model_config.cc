#include "model/config/model_config.h"

#include <algorithm>
#include <string_view>

#include "base/strings.h"
#include "gguf/quoted_text.h"
#include "gguf/tokenizer_fields.h"
#include "gguf/vector_keys.h"
#include "model/config/architecture.h"
#include "model/config/assistant.h"
#include "model/config/encoders.h"
#include "model/encoder/text_settings.h"

namespace kvasir {
namespace {

std::string KnownArchitectures() { return JoinTexts(Architectures(), ", ", &Architecture::name); }

StatusOr<const Architecture*> ArchitectureOf(const GgufFile& file) {
  KV_ASSIGN_OR_RETURN(const std::string_view name, file.GetString("general.architecture"));
  if (IsAssistant(file)) {
    return InvalidArgument("this is an assistant of Gemma 4; give it to its model with --draft");
  }
  if (IsTextEncoder(file)) {
    return InvalidArgument(
        "this is an encoder, which cannot generate text; `kvasir serve` offers it at "
        "/v1/embeddings, /v1/rerank or /classify");
  }
  const Architecture* architecture = FindArchitecture(name);
  if (architecture == nullptr && IsEncoder(name)) {
    return Unimplemented("metadata key 'general.architecture': {} {}", Quoted(name),
                         kEncoderRefusal);
  }
  if (name == "clip") {
    return Unimplemented("this is a vision encoder; give it as --mmproj beside its model");
  }
  if (architecture == nullptr) {
    return Unimplemented("metadata key 'general.architecture': {} is not supported, only {}{}",
                         Quoted(name), KnownArchitectures(),
                         AtOffset(file.FindEntry("general.architecture")->offset));
  }
  return architecture;
}

// The CPU keeps the staged keys of only the latest layer in each KV group, so no other can be shared.
Status CheckSharedKv(const ModelConfig& config) {
  if (config.architecture == kAssistantArchitecture) return OkStatus();  // It is another model's.
  const std::vector<std::optional<KeptKv>> kept = KeptKvOf(config);
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const Attention* shape = config.layers[i].Find<Attention>();
    if (shape == nullptr || !shape->kv_layer.has_value()) continue;
    const auto last = std::find(kept.rbegin(), kept.rend(), shape->kv_shape());
    if (*shape->kv_layer >= i || kept.rend() - last != *shape->kv_layer + 1) {
      return InvalidArgument(
          "layer {} reads the KV of layer {}, which is not the last that keeps KV of its shape", i,
          *shape->kv_layer);
    }
  }
  return OkStatus();
}

Status CheckSettings(const ModelConfig& config) {
  KV_RETURN_IF_ERROR(CheckWidth("embedding length", config.d_model));
  if (!(config.norm_eps >= 0.0f && config.norm_eps < 1.0f)) {
    return InvalidArgument("a norm epsilon of {} is not within 0 to 1", config.norm_eps);
  }
  for (const Layer& layer : config.layers) {
    uint32_t keeping = 0;
    for (const Part& part : layer.parts) {
      KV_RETURN_IF_ERROR(part.Check(config.context_length));
      keeping += part.Kept().has_value() ? 1 : 0;
    }
    if (keeping > 1) return Unimplemented("{} parts of one layer keep KV", keeping);
  }
  KV_RETURN_IF_ERROR(CheckSharedKv(config));
  if (StateLayoutOf(config).bytes != 0 && config.Largest<Attention>(&Attention::head_count) == 0) {
    return Unimplemented("recurrent layers without any layer of attention are not supported");
  }
  KV_RETURN_IF_ERROR(CheckScale("embeddings", config.embedding_scale));
  KV_RETURN_IF_ERROR(CheckScale("logits", config.logit_scale));
  return CheckSoftCap(config.logit_cap);
}

Status CheckMetadata(const ModelConfig& config) {
  const Status status = CheckSettings(config);
  if (status.ok()) return status;
  return WithPrefix(status, fmt::format("metadata of architecture '{}'", config.architecture));
}

std::vector<TensorUse> TensorsOfModel(const ModelConfig& config) {
  const auto whole = [&](std::string_view name, uint32_t rows) {
    return TensorUse{.name = std::string(name), .cols = config.d_model, .file_rows = rows};
  };
  std::vector<TensorUse> tensors = {
      whole(kEmbeddingTensor, config.vocab_size + config.padding_rows)};
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      for (TensorUse& use : part.Tensors(i, config.d_model)) tensors.push_back(std::move(use));
    }
  }
  if (const uint32_t width = config.Largest<LayerEmbedding>(&LayerEmbedding::width); width != 0) {
    const uint32_t all = width * config.layer_count();
    tensors.push_back({.name = std::string(LayerEmbedding::kTableTensor),
                       .cols = all,
                       .file_rows = config.vocab_size});
    tensors.push_back(whole(LayerEmbedding::kProjectionTensor, all));
    tensors.push_back({.name = std::string(LayerEmbedding::kNormTensor), .cols = width});
  }
  if (!config.output_norm.empty()) tensors.push_back(whole(config.output_norm, 0));
  tensors.push_back(whole(config.head_tensor(), config.vocab_size + config.padding_rows));
  return tensors;
}

// Sorted; with a reranker's classifier, and the tensors that the family reads into the configuration.
std::vector<std::string> UsedNames(const ModelConfig& config) {
  std::vector<std::string> names = {std::string(kClassifierTensor)};
  for (TensorUse& use : TensorsOfModel(config)) names.push_back(std::move(use.name));
  if (const Architecture* architecture = FindArchitecture(config.architecture)) {
    names.insert(names.end(), architecture->rope_tensors.begin(), architecture->rope_tensors.end());
  }
  std::sort(names.begin(), names.end());
  return names;
}

std::string ShapeText(const GgufTensor& tensor) {
  std::string text;
  for (uint32_t d = 0; d < tensor.dim_count; ++d) {
    text += fmt::format("{}{}", d == 0 ? "" : ", ", tensor.dims[d]);
  }
  return text;
}

Status CheckTensor(const GgufFile& file, const TensorUse& expected) {
  const bool is_vector = expected.is_vector();
  const uint32_t rows = is_vector ? expected.vector_count : expected.file_rows;
  const std::string wanted = is_vector && rows == 1 ? fmt::format("{}", expected.cols)
                                                    : fmt::format("{}, {}", expected.cols, rows);
  const GgufTensor* tensor = file.FindTensor(expected.name);
  if (tensor == nullptr) {
    return InvalidArgument("tensor {} of shape [{}] is missing", Quoted(expected.name), wanted);
  }
  if (tensor->cols() != expected.cols || tensor->rows() != rows) {
    return InvalidArgument("tensor {}: expected shape [{}], found [{}]{}", Quoted(tensor->name),
                           wanted, ShapeText(*tensor), AtOffset(tensor->entry_offset));
  }
  // Vectors are widened block by block, but R8 can only be read in whole rows.
  const bool is_widened = expected.is_widened && tensor->format != WeightFormat::kR8;
  if (is_vector && !is_widened && tensor->format != WeightFormat::kF32) {
    return Unimplemented("tensor {}: expected type F32, found {}{}", Quoted(tensor->name),
                         TraitsOf(tensor->format).name, AtOffset(tensor->entry_offset));
  }
  return OkStatus();
}

bool BelongsToDraftLayer(std::string_view tensor, const ModelConfig& config) {
  for (uint32_t i = 0; i < config.draft_layer_count; ++i) {
    if (tensor.starts_with(LayerTensorName(config.layer_count() + i, ""))) return true;
  }
  return false;
}

// Some released files hold tensors that their models do not use: those for K and V in layers that share
// KV, and latent attention's matrix of expansion both whole and in halves.
std::vector<std::string> SpareTensors(const ModelConfig& config) {
  std::vector<std::string> names;
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const Attention* shape = config.layers[i].Find<Attention>();
    if (shape == nullptr) continue;
    if (shape->is_latent()) names.push_back(LayerTensorName(i, "attn_kv_b.weight"));
    if (!shape->kv_layer.has_value()) continue;
    for (const Attention::Role role : {Attention::kK, Attention::kV, Attention::kKNorm}) {
      names.push_back(LayerTensorName(i, Attention::kTensorNames[role].name));
    }
  }
  return names;
}

// Refuses tensors that would have to be applied but are not expected: any tensor of a layer, and
// biases, scales or RoPE divisors anywhere.
Status RefuseOtherTensors(const GgufFile& file, const ModelConfig& config) {
  std::vector<std::string> expected = UsedNames(config);
  for (std::string& name : SpareTensors(config)) expected.push_back(std::move(name));
  std::sort(expected.begin(), expected.end());
  const Architecture* architecture = FindArchitecture(config.architecture);
  const bool refuses_all = architecture != nullptr && architecture->refuses_unknown;
  for (const GgufTensor& tensor : file.tensors()) {
    const std::string_view name = tensor.name;
    const bool is_bias = name.ends_with(".bias");
    const bool is_rope = name.starts_with("rope_f");
    const bool is_layer = name.starts_with("blk.") && !name.ends_with("attn_rot_embd.weight");
    const bool is_scale =
        name.ends_with(".scale") &&
        file.FindTensor(fmt::format("{}.weight", name.substr(0, name.rfind('.')))) != nullptr;
    if (!is_bias && !is_scale && !is_rope && !is_layer && !refuses_all) continue;
    if (std::binary_search(expected.begin(), expected.end(), name)) continue;
    if (BelongsToDraftLayer(name, config)) continue;
    const std::string_view what = is_bias    ? "a bias"
                                  : is_scale ? "a scale for weights other than NVFP4"
                                  : is_rope  ? "RoPE with a factor per dimension"
                                  : is_layer ? "this part of a layer"
                                             : "this tensor";
    return Unimplemented("tensor {}: {} is not supported in architecture '{}'{}", Quoted(name),
                         what, config.architecture, AtOffset(tensor.entry_offset));
  }
  return OkStatus();
}

Status CheckTensors(const GgufFile& file, const ModelConfig& config) {
  for (const TensorUse& use : TensorsOfModel(config)) KV_RETURN_IF_ERROR(CheckTensor(file, use));
  return RefuseOtherTensors(file, config);
}

// The vocabulary's size is the embedding's number of rows, whatever metadata says beside it.
Status ReadVocabulary(const GgufFile& file, ModelConfig& config) {
  const GgufTensor* embedding = file.FindTensor(kEmbeddingTensor);
  if (embedding == nullptr) {
    if (!file.tensors().empty())
      return InvalidArgument("tensor {} is missing", Quoted(kEmbeddingTensor));
    return InvalidArgument(
        "the file holds a vocabulary but no tensors: it can tokenize, not generate");
  }
  if (embedding->rows() > kMaxVocab) {
    return InvalidArgument("tensor {}: a vocabulary of {} is larger than {}{}",
                           Quoted(kEmbeddingTensor), embedding->rows(), kMaxVocab,
                           AtOffset(embedding->entry_offset));
  }
  config.vocab_size = static_cast<uint32_t>(embedding->rows());
  config.tied_head = file.FindTensor(kOwnHeadTensor) == nullptr;
  KV_ASSIGN_OR_RETURN(const GgufStrings tokens, file.GetStrings("tokenizer.ggml.tokens"));
  // The tokenizer leaves out some tokens that have no row.
  const auto usable_count = [&] {
    const StatusOr<TokenizerFields> fields = ReadTokenizerFields(file);
    return fields.ok() ? fields->tokens.size() : tokens.size();
  };
  if (tokens.size() > config.vocab_size && usable_count() != config.vocab_size) {
    return InvalidArgument("tensor {}: {} rows for {} tokens of the tokenizer{}",
                           Quoted(kEmbeddingTensor), config.vocab_size, tokens.size(),
                           AtOffset(embedding->entry_offset));
  }
  KV_ASSIGN_OR_RETURN(const uint32_t used,
                      ReadSizeOr(file, config.architecture + ".vocab_size_unpadded",
                                 config.vocab_size, config.vocab_size));
  config.padding_rows = config.vocab_size - used;
  config.vocab_size = used;
  return OkStatus();
}

}  // namespace

StatusOr<ModelConfig> ReadModelConfig(const GgufFile& file, uint32_t context_tokens) {
  KV_ASSIGN_OR_RETURN(const Architecture* architecture, ArchitectureOf(file));
  KV_ASSIGN_OR_RETURN(ModelConfig config, architecture->read_config(file, context_tokens));
  KV_RETURN_IF_ERROR(CheckMetadata(config));
  KV_RETURN_IF_ERROR(ReadVocabulary(file, config));
  KV_RETURN_IF_ERROR(CheckTensors(file, config));
  return config;
}

Status CheckModelConfig(const GgufFile& file, const ModelConfig& config) {
  KV_RETURN_IF_ERROR(CheckMetadata(config));
  return CheckTensors(file, config);
}

std::vector<std::string_view> UnusedTensors(const GgufFile& file, const ModelConfig& config) {
  const std::vector<std::string> used = UsedNames(config);
  std::vector<std::string_view> unused;
  for (const GgufTensor& tensor : file.tensors()) {
    if (!std::binary_search(used.begin(), used.end(), tensor.name)) unused.push_back(tensor.name);
  }
  return unused;
}

std::vector<std::optional<KeptKv>> KeptKvOf(const ModelConfig& config) {
  std::vector<std::optional<KeptKv>> kept;
  for (const Layer& layer : config.layers) kept.push_back(layer.Kept());
  return kept;
}

StateLayout StateLayoutOf(const ModelConfig& config) {
  StateLayout layout;
  for (const Layer& layer : config.layers) {
    for (const Part& part : layer.parts) {
      const std::optional<StateShape> shape = part.State();
      if (!shape.has_value()) continue;
      layout.bytes += shape->state_floats() * sizeof(float);
      layout.inputs_bytes += size_t{kUnitTokens} * shape->record_floats() * sizeof(float);
    }
  }
  // These states are small, but each is useless without the whole window before it.
  layout.least_distance = config.Largest<Attention>(
      [](const Attention& shape) { return shape.is_relative() ? shape.window / 4 : 0; });
  return layout;
}

bool AllPartsAddPlainly(const ModelConfig& config) {
  return std::all_of(config.layers.begin(), config.layers.end(), [](const Layer& layer) {
    return std::all_of(layer.parts.begin(), layer.parts.end(),
                       [](const Part& part) { return part.adds_plainly(); });
  });
}

Status CheckModel(const GgufFile& file) {
  return IsTextEncoder(file) ? ReadTextEncoderSettings(file).status()
                             : ReadModelConfig(file).status();
}

}  // namespace kvasir
