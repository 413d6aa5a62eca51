#include "model/encoder/text_settings.h"

#include <set>

#include "base/ids.h"
#include "gguf/vector_keys.h"
#include "model/encoder/reader.h"

namespace kvasir {
namespace {

class TextFamilyReader {
 public:
  TextFamilyReader(const GgufFile& file, TextEncoderSettings& settings)
      : file_(file), settings_(settings), program_(settings.program) {}

  Status Read() {
    KV_RETURN_IF_ERROR(ReadSizes());
    ReadStem();
    const uint32_t count = in_.Size(Key(".block_count"), 256);
    for (uint32_t i = 0; i < count; ++i) program_.layers.push_back(ReadLayer(i, i + 1 == count));
    KV_RETURN_IF_ERROR(ReadHead());
    std::set<std::string_view> used;
    for (const EncoderStep& step : program_.steps) used.insert({step.weight, step.bias});
    for (const GgufTensor& tensor : file_.tensors()) {
      // An embedder may still have parts of the head with which it was trained.
      if (used.contains(tensor.name) || tensor.name.starts_with("cls.")) continue;
      in_.Fail(Unimplemented("tensor {} is not supported in this encoder", Quoted(tensor.name)));
    }
    return in_.status();
  }

 private:
  std::string Key(std::string_view ending) const { return std::string(family_) += ending; }
  uint32_t RowsOf(std::string_view name) const {
    const GgufTensor* tensor = file_.FindTensor(name);
    return static_cast<uint32_t>(std::min<uint64_t>(tensor ? tensor->rows() : 1, 1 << 22));
  }

  EncoderReader& NormIf(bool has_it, const std::string& name, uint32_t group = 0) {
    const EncoderOp op = is_gemma_ ? EncoderOp::kRmsNorm : EncoderOp::kLayerNorm;
    return has_it ? in_.Norm(op, name, eps_, group) : in_;
  }

  EncoderReader& ApplyNamed(const std::string& key, std::string_view fallback) {
    const std::string_view name = file_.FindString(key).value_or(fallback);
    if (name == "gelu") return in_.Apply(EncoderActivation::kGelu);
    if (name == "gelu_new" || name == "gelu_pytorch_tanh")
      return in_.Apply(EncoderActivation::kGeluTanh);
    if (name == "silu" || name == "swish") return in_.Apply(EncoderActivation::kSilu);
    if (name == "tanh") return in_.Apply(EncoderActivation::kTanh);
    if (name == "relu") return in_.Apply(EncoderActivation::kRelu);
    if (name != "identity")
      in_.Fail(Unimplemented("the activation {} is not supported", Quoted(name)));
    return in_;
  }

  Status ReadSizes() {
    program_.width = in_.Size(Key(".embedding_length"), kMaxEncoderWidth);
    const uint32_t heads = program_.head_count = in_.Size(Key(".attention.head_count"), 256);
    program_.kv_head_count = in_.Size(Key(".attention.head_count_kv"), heads, heads);
    uint32_t& dim = program_.head_dim;
    dim = in_.Size(Key(".attention.key_length"), kMaxTextHeadDim, program_.width / heads);
    eps_ = in_.Positive(Key(".attention.layer_norm_rms_epsilon"),
                        in_.Positive(Key(".attention.layer_norm_epsilon"), 1e-12));
    settings_.max_tokens = std::min(in_.Size(Key(".context_length"), 1 << 20),
                                    in_.Size(kMaxTextTokensKey, UINT32_MAX, UINT32_MAX));
    // Beyond this length, nomic-bert needs a RoPE that depends on the length of the text.
    if (is_nomic_) settings_.max_tokens = std::min(settings_.max_tokens, 2048u);
    if (has_rope_) program_.rope_bases = {in_.Positive(Key(".rope.freq_base"), 0)};
    if (is_modern_ || is_gemma_) {
      program_.rope_bases.push_back(in_.Positive(Key(".rope.freq_base_swa"), 1e4));
      program_.window_radius = in_.Size(Key(".attention.sliding_window"), 1 << 16) / 2;
    }
    const auto refuse_if = [&](bool is_wrong, std::string_view key) {
      if (is_wrong) in_.Fail(Unimplemented("the value of {} is not supported", Quoted(Key(key))));
    };
    const uint32_t turned = in_.Size(Key(".rope.dimension_count"), dim, dim);
    const auto scaling = file_.FindString(Key(".rope.scaling.type"));
    refuse_if(has_rope_ && (turned != dim || dim % 2 != 0), ".rope.dimension_count");
    refuse_if(has_rope_ && std::ranges::min(program_.rope_bases) < 1, ".rope.freq_base");
    refuse_if(scaling.has_value() && scaling != "none", ".rope.scaling.type");
    refuse_if(heads % program_.kv_head_count != 0, ".attention.head_count_kv");
    return in_.status();
  }

  void ReadStem() {
    const uint32_t width = program_.width;
    const auto table = [&](const std::string& name, EncoderOp op = EncoderOp::kTable) {
      return in_.From(width).Table(op, name, RowsOf(name)).To(0);
    };
    program_.tokens = table("token_embd.weight", EncoderOp::kLinear);
    settings_.vocab_size = in_.width();
    if (is_gemma_) program_.token_scale = std::sqrt(static_cast<float>(width));
    if (!has_rope_) {
      program_.positions = table("position_embd.weight");
      settings_.max_tokens = std::min(settings_.max_tokens, in_.last().group);
    }
    if (file_.FindUint("tokenizer.ggml.token_type_count") > 1u || in_.Has("token_types.weight")) {
      program_.segments = table("token_types.weight");
    }
    in_.From(program_.head_count);
    if (family_ == "mpnet") in_.Table(EncoderOp::kTable, "rel_bias.weight", 32);
    program_.distances = in_.To(0);
    in_.From(width);
    program_.stem = NormIf(!is_gemma_, "token_embd_norm").To(width);
  }

  bool IsWindowed(uint32_t layer) {
    const std::string key = Key(".attention.sliding_window_pattern");
    const StatusOr<GgufNumbers> listed = file_.GetNumbers(key);
    if (listed.ok() && layer < listed->size()) return listed->Int(layer) != 0;
    return (is_gemma_ ? layer + 1 : layer) % in_.Size(key, 256, is_gemma_ ? 6 : 3) != 0;
  }

  EncoderLayer ReadLayer(uint32_t index, bool is_last) {
    const std::string at = fmt::format("blk.{}.", index);
    const uint32_t width = program_.width, dim = program_.head_dim;
    const auto norm = [&](bool has_it, const std::string& name) {
      in_.From(width);
      return NormIf(has_it, name).To(width);
    };
    const auto heads = [&](const std::string& name, uint32_t part, uint32_t count) {
      in_.From(width);
      in_.Has(at + "attn_qkv.weight") ? in_.Linear(at + "attn_qkv", part, 3) : in_.Linear(name);
      in_.last().shares_input = part > 0;
      return NormIf(is_gemma_ && part < 2, name + "_norm", dim).To(count * dim);
    };
    EncoderLayer layer;
    layer.is_windowed = (is_modern_ || is_gemma_) && IsWindowed(index);
    // ModernBERT's first layer has the norm of the stem instead.
    layer.attention_norm = norm(is_gemma_ || (is_modern_ && index > 0), at + "attn_norm");
    layer.query = heads(at + "attn_q", 0, program_.head_count);
    layer.key = heads(at + "attn_k", 1, program_.kv_head_count);
    layer.value = heads(at + "attn_v", 2, program_.kv_head_count);
    in_.From(program_.head_count * dim).Linear(at + "attn_output");
    layer.attention_out = NormIf(is_gemma_, at + "post_attention_norm").To(width);
    const bool norms_sums = !is_modern_ && !is_gemma_;
    layer.attention_sum = norm(norms_sums, at + "attn_output_norm");

    layer.ffn_norm = norm(!norms_sums, at + "ffn_norm");
    const uint32_t parts = is_modern_ ? 2 : 1;  // Its gate is the first half of the same tensor.
    const uint32_t hidden = in_.From(width).Linear(at + "ffn_up", parts - 1, parts).width();
    if (has_rope_) {
      layer.up = in_.To(hidden);
      in_.From(width).Linear(at + (is_modern_ ? "ffn_up" : "ffn_gate"), 0, parts);
      in_.last().shares_input = true;
    }
    ApplyNamed(Key(".hidden_activation"), is_gemma_ ? "gelu_new" : is_nomic_ ? "silu" : "gelu");
    (has_rope_ ? layer.gate : layer.up) = in_.To(hidden);
    in_.From(hidden).Linear(at + "ffn_down");
    layer.down = NormIf(is_gemma_, at + "post_ffw_norm").To(width);
    layer.ffn_sum =
        norms_sums ? norm(true, at + "layer_output_norm") : norm(is_last, "output_norm");
    return layer;
  }

  // The modules of sentence-transformers. Pooling has the number 1, and a norm may follow each.
  void ReadDenseModules() {
    for (int i = 1;; ++i) {
      const std::string name = fmt::format("dense_{}", i);
      const std::string activation = std::string(kHeadActivationKey) + name;
      if (i > 1) {
        if (!in_.Has(name + ".weight") && file_.FindEntry(activation) == nullptr) return;
        in_.Linear(name);
        ApplyNamed(activation, "identity");
      }
      if (in_.Has(name + "_norm.weight")) in_.Norm(EncoderOp::kLayerNorm, name + "_norm", 1e-5);
    }
  }

  void ReadClassifier() {
    if (!in_.Has("cls.weight")) {
      in_.Fail(
          InvalidArgument("the pooler (tensor 'cls.weight') is missing, so scores would be wrong; "
                          "some converters drop it, so use the model's original repository"));
    }
    const bool has_relu = family_ == "bert" && program_.segments.empty();  // DistilBERT
    in_.Linear("cls");
    ApplyNamed(Key(".classifier.activation"), is_modern_ ? "gelu" : has_relu ? "relu" : "tanh");
    NormIf(is_modern_, "cls.norm").Linear("cls.output");
    // ModernBERT's released classifiers take the mean, and early files do not say so.
    const uint32_t pooling = in_.Size(Key(".classifier.pooling_type"), 2, is_modern_ ? 1 : 2);
    program_.pooling = pooling == Index(PoolingType::kMean) ? Pooling::kMean : Pooling::kFirst;
  }

  Status ReadHead() {
    in_.From(program_.width);
    ReadDenseModules();
    const bool has_classifier = file_.FindTensor(kClassifierTensor) != nullptr ||
                                file_.FindUint(Key(kPoolingTypeKey)) == Index(PoolingType::kRank);
    if (has_classifier) ReadClassifier();
    if (has_classifier || file_.FindBool(kDenseScoresKey) == true) {
      const uint32_t count = in_.width();
      settings_.kind = count == 1 ? EncoderKind::kReranker : EncoderKind::kClassifier;
      settings_.is_multi_label = file_.FindBool(kMultiLabelKey).value_or(false);
      KV_ASSIGN_OR_RETURN(const GgufStrings named, file_.GetStrings(Key(kLabelsKey)));
      settings_.labels.assign(named.begin(), named.end());
      for (uint32_t i = 0; named.size() == 0 && i < count; ++i)
        settings_.labels.push_back(fmt::format("LABEL_{}", i));
    }
    program_.head = in_.To(static_cast<uint32_t>(settings_.labels.size()));
    settings_.result_width = in_.width();
    return OkStatus();
  }

  const GgufFile& file_;
  TextEncoderSettings& settings_;
  TextProgram& program_;
  const std::string_view family_ = *file_.FindString("general.architecture");
  const bool is_nomic_ = family_ == "nomic-bert";
  const bool is_modern_ = family_ == "modern-bert";
  const bool is_gemma_ = family_ == "gemma-embedding";
  const bool has_rope_ = is_nomic_ || is_modern_ || is_gemma_;  // These also have a gate.
  EncoderReader in_{file_, program_, /*needs_norm_bias=*/!is_modern_};
  double eps_ = 0;
};

}  // namespace

bool IsTextEncoder(const GgufFile& file) {
  // Files of DistilBERT, RoBERTa and XLM-R are called "bert" too.
  const auto families = {"bert", "mpnet", "nomic-bert", "modern-bert", "gemma-embedding"};
  return std::ranges::count(families, file.FindString("general.architecture").value_or("")) > 0;
}

StatusOr<TextEncoderSettings> ReadTextEncoderSettings(const GgufFile& file) {
  TextEncoderSettings settings;
  KV_RETURN_IF_ERROR(TextFamilyReader(file, settings).Read());
  return settings;
}

}  // namespace kvasir
