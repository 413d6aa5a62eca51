#include "hub/tensor_table.h"

#include <algorithm>
#include <charconv>
#include <cstring>
#include <utility>

#include "gguf/file.h"
#include "gguf/quoted_text.h"
#include "model/config/quantize_plan.h"

namespace kvasir {
namespace {

using Renaming = std::pair<std::string_view, std::string_view>;

constexpr Renaming kUsualModelNames[] = {
    {"embed_tokens", "token_embd"}, {"norm", "output_norm"}, {"lm_head", "output"}};

constexpr Renaming kUsualLayerNames[] = {
    {"input_layernorm", "attn_norm"},
    {"self_attn.q_proj", "attn_q"},
    {"self_attn.k_proj", "attn_k"},
    {"self_attn.v_proj", "attn_v"},
    {"self_attn.o_proj", "attn_output"},
    {"self_attn.q_norm", "attn_q_norm"},
    {"self_attn.k_norm", "attn_k_norm"},
    {"post_attention_layernorm", "ffn_norm"},
    {"mlp.gate_proj", "ffn_gate"},
    {"mlp.up_proj", "ffn_up"},
    {"mlp.down_proj", "ffn_down"},
    {"mlp.gate", "ffn_gate_inp"},
    {"mlp.gate.e_score_correction_bias", "exp_probs_b.bias"},
    {"mlp.experts.#.gate_proj", "ffn_gate_exps"},
    {"mlp.experts.#.up_proj", "ffn_up_exps"},
    {"mlp.experts.#.down_proj", "ffn_down_exps"},
    {"mlp.shared_expert.gate_proj", "ffn_gate_shexp"},
    {"mlp.shared_expert.up_proj", "ffn_up_shexp"},
    {"mlp.shared_expert.down_proj", "ffn_down_shexp"},
    {"mlp.shared_expert_gate", "ffn_gate_inp_shexp"},
    {"mlp.shared_experts.gate_proj", "ffn_gate_shexp"},
    {"mlp.shared_experts.up_proj", "ffn_up_shexp"},
    {"mlp.shared_experts.down_proj", "ffn_down_shexp"},
    {"eh_proj", "nextn.eh_proj"},
    {"enorm", "nextn.enorm"},
    {"hnorm", "nextn.hnorm"},
    {"shared_head.norm", "nextn.shared_head_norm"},
};

// The beginnings of Qwen's names for an MTP layer's tensors, and those of the other families.
constexpr Renaming kQwenMtpNames[] = {{"mtp.layers.0.", ""},
                                      {"mtp.fc.", "eh_proj."},
                                      {"mtp.pre_fc_norm_embedding.", "enorm."},
                                      {"mtp.pre_fc_norm_hidden.", "hnorm."},
                                      {"mtp.norm.", "shared_head.norm."}};

constexpr std::string_view kPrefixesBesideText[] = {
    "visual.",      "vision_", "embed_vision.", "multi_modal_projector.", "mm_projector.", "audio_",
    "embed_audio.", "mtp.",    "connector."};

// Fine-tuning tools may add a wrapper each time that they load and save a model.
std::string_view WithoutWrappers(std::string_view name) {
  for (size_t before = 0; std::exchange(before, name.size()) != name.size();) {
    for (const std::string_view wrapper :
         {"model.", "language_model.", "text_model.", "llm.", "backbone.", "bert.", "distilbert.",
          "roberta.", "mpnet.", "nomic_bert.", "_orig_mod.", "module."}) {
      if (name.starts_with(wrapper)) name.remove_prefix(wrapper.size());
    }
  }
  return name;
}

std::optional<uint32_t> LayerOfSource(std::string_view name) {
  constexpr std::string_view kLayers = "layers.";
  if (!name.starts_with(kLayers)) return std::nullopt;
  uint32_t layer = 0;
  std::from_chars(name.data() + kLayers.size(), name.data() + name.size(), layer);
  return layer;
}

// Old folders store the frequencies of RoPE, which follow from config.json. Those in FP8 have scales
// for engines that round activations and KV to FP8 too.
bool IsNeverNeeded(std::string_view name) {
  constexpr std::string_view kEndings[] = {
      "rotary_emb.inv_freq", "activation_scale", ".input_scale", ".input_scale_ub", ".output_scale",
      ".qscale_act",         ".q_scale",         ".k_scale",     ".v_scale",        ".kv_scale",
      ".prob_scale"};
  return std::any_of(std::begin(kEndings), std::end(kEndings),
                     [name](std::string_view ending) { return name.ends_with(ending); });
}

// Most families number their MTP layers after the model's own. Only those have an `eh_proj`.
std::optional<uint32_t> FirstNumberedMtpLayer(std::span<const Safetensor> tensors) {
  std::optional<uint32_t> first;
  for (const Safetensor& tensor : tensors) {
    const std::optional<uint32_t> layer = LayerOfSource(WithoutWrappers(tensor.name));
    if (layer.has_value() && tensor.name.ends_with(".eh_proj.weight")) {
      first = std::min(*layer, first.value_or(*layer));
    }
  }
  return first;
}

// The tensors whose names have one of the beginnings in `renamings`, renamed and put into layer 0.
std::vector<Safetensor> AsLayerZero(std::span<const Safetensor> tensors,
                                    std::span<const Renaming> renamings) {
  std::vector<Safetensor> layer;
  for (const Safetensor& tensor : tensors) {
    const std::string_view name = WithoutWrappers(tensor.name);
    for (const auto& [from, to] : renamings) {
      if (!name.starts_with(from)) continue;
      layer.emplace_back(tensor).name = fmt::format("layers.0.{}{}", to, name.substr(from.size()));
    }
  }
  return layer;
}

}  // namespace

std::vector<Safetensor> MtpLayerOf(std::span<const Safetensor> tensors) {
  // An MTP layer with several residual streams is not supported.
  const bool has_streams = std::ranges::any_of(tensors, [](const Safetensor& tensor) {
    return tensor.name.find("hyper_connection") != std::string::npos;
  });
  if (has_streams) return {};
  const std::optional<uint32_t> number = FirstNumberedMtpLayer(tensors);
  if (!number.has_value()) return AsLayerZero(tensors, kQwenMtpNames);
  const std::string beginning = fmt::format("layers.{}.", *number);
  const Renaming numbered[] = {{beginning, ""}};
  return AsLayerZero(tensors, numbered);
}

TensorChange InterleavedPairs(uint64_t head_dim) {
  return [head_dim](const TensorView& rows) {
    const uint64_t cols = rows.shape().size() > 1 ? rows.shape().back() : 1;
    return rows.Reshape({kRest, 2, head_dim / 2, cols}).Swap(1, 2).Reshape(rows.shape());
  };
}

TensorChange HalfOfRows(uint64_t half) {
  return [half](const TensorView& both) {
    const TensorView::Shape& shape = both.shape();
    const size_t axis = shape.size() < 2 ? 0 : shape.size() - 2;
    return both.Slice(axis, half * (shape[axis] / 2), shape[axis] % 2 == 0 ? shape[axis] / 2 : 0);
  };
}

TensorView PlusOne(const TensorView& norm) {
  return norm.Map([](float weight) { return weight + 1.0f; });
}

TensorTable::TensorTable(std::span<const Safetensor> tensors, uint32_t layer_count,
                         const Fp8Settings& fp8)
    : layer_count_(layer_count), fp8_(fp8) {
  for (const Safetensor& tensor : tensors) {
    const std::string_view name = WithoutWrappers(tensor.name);
    const bool is_skipped = LayerOfSource(name) >= layer_count || IsNeverNeeded(name);
    if (!sources_.emplace(name, Source{&tensor, false, is_skipped}).second) {
      status_.Update(InvalidArgument("tensor {} occurs twice", Quoted(tensor.name)));
    }
  }
  for (const std::string_view prefix : kPrefixesBesideText) Skip(prefix);
}

uint64_t TensorTable::StoredLayerCount(uint32_t draft_count) const {
  uint64_t count = 0;
  std::optional<uint32_t> first_draft;
  for (const auto& [name, source] : sources_) {
    const std::optional<uint32_t> layer = LayerOfSource(name);
    if (!layer.has_value()) continue;
    count = std::max(count, uint64_t{*layer} + 1);
    // This matrix joins a token's embedding with the state before it.
    if (name.find(".eh_proj.") != std::string::npos) {
      first_draft = std::min(*layer, first_draft.value_or(*layer));
    }
  }
  return first_draft.has_value() ? *first_draft : count - std::min<uint64_t>(count, draft_count);
}

void TensorTable::Require(uint32_t layer, std::string_view name) {
  if (is_partial_) return;
  const std::string whole = fmt::format("layers.{}.{}", layer, name);
  if (sources_.count(whole) == 0) status_.Update(InvalidArgument("tensor '{}' is missing", whole));
}

std::vector<uint64_t> TensorTable::Longs(const std::string& name) {
  const auto found = sources_.find(name);
  const Safetensor* tensor = found == sources_.end() ? nullptr : found->second.tensor;
  if (tensor == nullptr || tensor->type != "I64" || tensor->bytes.size() < sizeof(uint64_t)) {
    status_.Update(InvalidArgument("tensor {} of type I64 is missing", Quoted(name)));
    return {};
  }
  found->second.is_used = true;
  std::vector<uint64_t> values(tensor->bytes.size() / sizeof(uint64_t));
  std::memcpy(values.data(), tensor->bytes.data(), std::span(values).size_bytes());
  return values;
}

void TensorTable::Skip(std::string_view prefix) {
  for (auto at = sources_.lower_bound(std::string(prefix));
       at != sources_.end() && at->first.starts_with(prefix); ++at) {
    at->second.is_skipped = true;
  }
}

std::optional<TensorView> TensorTable::Take(const std::string& name) {
  if (const size_t mark = name.find_first_of("#*"); mark != std::string::npos) {
    const auto numbered = [&](size_t i) {
      return std::string(name).replace(mark, 1, std::to_string(i));
    };
    std::vector<TensorView> parts;
    while (std::optional<TensorView> part = Take(numbered(parts.size()))) {
      parts.push_back(*std::move(part));
    }
    if (sources_.contains(numbered(parts.size() + 1))) {
      status_.Update(InvalidArgument("tensor {} is missing", Quoted(numbered(parts.size()))));
    }
    if (parts.empty()) return std::nullopt;
    return name[mark] == '#' ? TensorView::Stack(parts) : TensorView::Concat(parts);
  }
  const auto found = sources_.find(name);
  if (found == sources_.end()) return std::nullopt;
  Source& source = found->second;
  if (takes_unused_only_ && (source.is_used || source.is_skipped)) return std::nullopt;
  source.is_used = true;
  return ViewOf(name, *source.tensor);
}

// Marks the tensor's scales as used, if it needs some.
TensorView TensorTable::ViewOf(const std::string& name, const Safetensor& tensor) {
  const bool is_nvfp4 = sources_.contains(name + "_amax");  // The family must apply that tensor.
  const bool is_mxfp4 = name.ends_with("_blocks");
  if (!is_mxfp4 && !is_nvfp4 && !IsFp8(tensor)) return TensorView(tensor);
  const std::string module = name.substr(0, name.rfind(is_mxfp4 ? '_' : '.'));
  std::vector<std::string> spellings = {name + "_scale_inv", name + "_scale", module + ".scale",
                                        module + ".qscale_weight"};
  if (const size_t shard = name.rfind(".shard_"); shard != std::string::npos) {
    spellings.push_back(name.substr(0, shard) + ".weight_scale");  // One for all shards.
  }
  if (is_nvfp4) spellings = {name + "_scale"};
  if (is_mxfp4) spellings = {module + "_scales"};
  for (const std::string& spelling : spellings) {
    const auto found = sources_.find(spelling);
    if (found == sources_.end()) continue;
    found->second.is_used = true;
    const Safetensor& scales = *found->second.tensor;
    if (is_nvfp4) return Nvfp4View(tensor, scales);
    return is_mxfp4 ? Mxfp4View(tensor, scales) : Fp8View(tensor, scales, fp8_);
  }
  return TensorView::Refused(fmt::format("its scales, {}, are missing", Quoted(spellings[0])));
}

void TensorTable::Model(std::string_view from, std::string_view to, const TensorChange& change) {
  for (const char* ending : {"", ".weight", ".bias"}) {
    const std::string source = std::string(from) + ending, name = std::string(to) + ending;
    std::optional<TensorView> view = Take(source);
    if (!view.has_value()) continue;
    if (change && view->problem().empty()) view = change(*view);
    if (view->problem().empty() && !IsMatrix(name, view->value_count() / view->shape().back())) {
      view = view->Float32();
    }
    std::string problem = view->problem();
    if (problem.empty() && view->shape().size() > kMaxTensorDims)
      problem = "it has too many dimensions";
    if (problem.empty() && views_.count(name) > 0) problem = "another tensor has the same role";
    if (!problem.empty()) {
      status_.Update(InvalidArgument("tensor {}: {}", Quoted(source), problem));
      continue;
    }
    views_.emplace(name, *std::move(view));
  }
}

void TensorTable::Layer(uint32_t layer, std::string_view from, std::string_view to,
                        const TensorChange& change) {
  Model(fmt::format("layers.{}.{}", layer, from), fmt::format("blk.{}.{}", layer, to), change);
}

void TensorTable::Layers(std::string_view from, std::string_view to, const TensorChange& change) {
  for (uint32_t layer = 0; layer < layer_count_; ++layer) Layer(layer, from, to, change);
}

StatusOr<std::map<std::string, TensorView>> TensorTable::Finish() {
  // Transformers 5 may keep all experts of a layer in two tensors.
  for (uint32_t layer = 0; layer < layer_count_; ++layer) {
    const auto fused = sources_.find(fmt::format("layers.{}.mlp.experts.gate_up_proj", layer));
    if (fused == sources_.end() || fused->second.is_used) continue;
    Layer(layer, "mlp.experts.gate_up_proj", "ffn_gate_exps.weight", HalfOfRows(0));
    Layer(layer, "mlp.experts.gate_up_proj", "ffn_up_exps.weight", HalfOfRows(1));
    Layer(layer, "mlp.experts.down_proj", "ffn_down_exps.weight");
  }
  takes_unused_only_ = true;
  for (const auto& [from, to] : kUsualModelNames) Model(from, to);
  for (const auto& [from, to] : kUsualLayerNames) Layers(from, to);
  KV_RETURN_IF_ERROR(status_);
  for (const auto& [name, source] : sources_) {
    if (source.is_used) continue;
    if (!source.is_skipped) {
      return Unimplemented("tensor {} is not supported in this family of models",
                           Quoted(source.tensor->name));
    }
    ++skipped_count_;
  }
  return std::move(views_);
}

}  // namespace kvasir
