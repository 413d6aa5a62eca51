// Inkling 2 Mini. Its folders have names of their own, and the rows of gate and up alternate.
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>

#include "hub/families/shared.h"

namespace kvasir {
namespace {

// [taps, channels] with the newest token first, as [channels, taps] with the oldest first.
class OldestTapFirst : public TensorView::Decoder {
 public:
  explicit OldestTapFirst(const TensorView& taps) : source_(taps.Float32()) {}

  static TensorView Of(const TensorView& taps) {
    if (taps.shape().size() != 2 || !taps.Float32().problem().empty())
      return TensorView::Refused("it is not a matrix of floats");
    return {std::make_shared<OldestTapFirst>(taps),
            WeightFormat::kF32,
            {taps.shape()[1], taps.shape()[0]}};
  }

  void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const override {
    const uint64_t taps = source_.shape()[0];
    for (uint64_t i = 0, at = first; i < count; ++i, at += step) {
      const uint64_t from = (taps - 1 - at % taps) * source_.shape()[1] + at / taps;
      source_.Read(from * sizeof(float), {out + i * sizeof(float), sizeof(float)}, {});
    }
  }
  // They are only a few pages.
  void ReleaseSources(uint64_t /*first*/, uint64_t /*end*/,
                      const TensorView::Release& /*release*/) const override {}

 private:
  TensorView source_;
};

std::pair<uint32_t, uint32_t> LoopedLayers(const HubConfig& config) {
  const HubConfig loop = config.Child("loop_config");
  return {loop.Size("core_start", config.Size("loop_layer_index_start", 6)),
          loop.Size("core_end", config.Size("loop_layer_index_end", 18))};
}

void WriteLoopKeys(const HubConfig& config, FamilyKeys& keys) {
  const HubConfig loop = config.Child("loop_config");
  for (const HubConfig& object : {config, loop}) {
    if (object.Flag("is_varloop", false)) object.Refuse("is_varloop");
  }
  const auto [begin, end] = LoopedLayers(config);
  keys.Uint("loop.start", begin);
  keys.Uint("loop.end", end);
  keys.Uint("loop.count", loop.Size("num_passes", config.Size("loop_num_passes", 3)));
  keys.Uint("loop.gate_rank", loop.Size("gate_rank", config.Size("loop_gate_rank", 64)));
  keys.Bool("loop.varying", false);
  for (const auto& item : loop.json().items()) {
    if (!loop.WasAsked(item.key())) loop.Refuse(item.key());
  }
  keys.Uint("attn_res.block_size", config.Size("n_layers_per_attn_res_block", 6));
}

void WriteRelativeKeys(const HubConfig& config, FamilyKeys& keys) {
  std::vector<bool> windowed = LayersOfType(config, {"hybrid_sliding"}, {"hybrid"});
  while (windowed.size() < LayerCountOf(config)) windowed.push_back(windowed.size() % 6 != 5);
  std::vector<int32_t> local;
  for (size_t i = 0; i < windowed.size(); ++i) {
    if (windowed[i]) local.push_back(static_cast<int32_t>(i));
  }
  if (config.Has("local_layer_ids") && config.Counts("local_layer_ids") != local)
    config.Refuse("local_layer_ids", "must agree with layer_types");
  const auto by_layer = [&](const std::string& key) {
    std::vector<int32_t> sizes(windowed.size());
    for (size_t i = 0; i < sizes.size(); ++i)
      sizes[i] = static_cast<int32_t>(config.Size(windowed[i] ? "swa_" + key : key));
    return sizes;
  };
  if (config.Size("swa_head_dim", 128) != HeadDimOf(config))
    config.Refuse("swa_head_dim", "must equal head_dim");
  keys.Ints("attention.head_count", by_layer("num_attention_heads"));
  keys.Ints("attention.head_count_kv", by_layer("num_key_value_heads"));
  keys.Bools("attention.sliding_window_pattern", windowed);
  keys.Uint("attention.sliding_window", config.Size("sliding_window|sliding_window_size", 1024));
  keys.Uint("attention.relative_length", config.Size("d_rel", 16));
  keys.Uint("attention.relative_extent", config.Size("rel_extent", 1024));
  keys.Float("attention.qk_clip", config.Number("qk_l2_clip_threshold"));
  keys.Float("attention.relative_clip", config.Number("rel_l2_clip_threshold"));
  keys.Uint("attention.log_scale_floor", config.Size("log_scaling_n_floor"));
  keys.Float("attention.log_scale_alpha", config.Number("log_scaling_alpha", 0.1));
  keys.Uint("rope.dimension_count", 0);
  keys.Uint("shortconv.l_cache", config.Size("sconv_kernel_size|conv_kernel_size", 4));
}

void InklingKeys(const HubConfig& config, FamilyKeys& keys) {
  keys.architecture = "inkling2_loop";
  WriteSizes(config, keys);
  WriteExperts(config, keys);
  WriteLoopKeys(config, keys);
  WriteRelativeKeys(config, keys);
  if (config.Count("n_shared_experts", 0) != 0) config.Refuse("n_shared_experts");
  if (config.Text("scoring_func", "sigmoid") != "sigmoid") config.Refuse("scoring_func");
  for (const char* key :
       {"use_value_norm_no_gamma", "attn_res_normalize_values", "use_gate_bias"}) {
    if (!config.Flag(key, true)) config.Refuse(key);
  }
  for (const char* key : {"pre_norm_pre_affine", "final_norm_pre_affine", "q_bias", "o_bias"}) {
    if (config.Flag(key, false)) config.Refuse(key);
  }
  keys.Uint("context_length", config.Size("model_max_length|max_position_embeddings"));
  keys.Uint("vocab_size_unpadded", config.Size("unpadded_vocab_size", 200058));
  keys.Float("expert_weights_scale", config.Number("routed_scaling_factor|route_scale", 8));
  keys.Float("activation.situ_beta", config.Number("mlp_gate_softcap"));
  keys.Float("activation.situ_linear_beta", config.Number("mlp_up_softcap"));
  keys.Float("final_logit_softcapping", config.Number("final_logit_softcapping"));
}

void MapDepthMixers(const HubConfig& config, TensorTable& table) {
  table.Model("attn_res.output_query", "output_res_query.weight");
  const auto [begin, end] = LoopedLayers(config);
  const TensorView of_kv = table.Take("middle_cycle_cross_pass_kv_queries")
                               .value_or(TensorView::Refused(
                                   "'middle_cycle_cross_pass_kv_queries' is missing beside it"));
  for (uint32_t i = 0; i < table.layer_count(); ++i) {
    // The first attention has nothing to mix.
    table.Model(fmt::format("attn_res.attn_queries.{}", i),
                fmt::format("blk.{}.attn_res_query.weight", i + 1));
    table.Model(fmt::format("attn_res.mlp_queries.{}", i),
                fmt::format("blk.{}.ffn_res_query.weight", i));
    if (i < begin || i >= end) continue;
    const uint64_t row = uint64_t{2} * (i - begin);
    table.Model("middle_cycle_cross_pass_queries", fmt::format("blk.{}.loop_msg_query.weight", i),
                [&](const TensorView& others) {
                  return TensorView::Concat({others.Slice(0, row, 1), of_kv.Slice(0, row, 2),
                                             others.Slice(0, row + 1, 1)});
                });
  }
  using Names = std::pair<std::string_view, std::string_view>;
  for (const auto& [from, to] : {Names("attn", "q"), {"k", "k"}, {"v", "v"}, {"mlp", "ffn"}}) {
    for (const std::string_view matrix : {"down", "gain", "forget"}) {
      table.Layers(fmt::format("controllers.{}.{}_weight", from, matrix),
                   fmt::format("loop_{}_ctrl_{}.weight", to, matrix));
    }
  }
  table.Layers("attn_sconv", "attn_post_conv", Taps);
  table.Layers("mlp_sconv", "ffn_post_conv", Taps);
}

// An expert in NVFP4 has the scale amax / denominator.
void MapExpertScales(std::string_view matrix, std::string_view to, TensorTable& table) {
  for (uint32_t i = 0; i < table.layer_count(); ++i) {
    table.Layer(i, fmt::format("{}_amax", matrix), to, [&](const TensorView& amax) {
      const std::string name = fmt::format("layers.{}.{}_outer_scale_denominator", i, matrix);
      const std::optional<TensorView> view = table.Take(name);
      float denominator = 0;
      if (view.has_value() && view->Float32().problem().empty() && view->value_count() == 1) {
        view->Float32().Read(0, std::as_writable_bytes(std::span(&denominator, 1)), {});
      }
      if (denominator > 0) return amax.Map([=](float largest) { return largest / denominator; });
      return TensorView::Refused(fmt::format("it needs one positive number in '{}'", name));
    });
  }
}

constexpr std::pair<std::string_view, std::string_view> kInklingLayerNames[] = {
    {"attn_norm", "attn_norm"},
    {"q_input_norm", "attn_q_inp_norm"},
    {"k_input_norm", "attn_k_inp_norm"},
    {"v_input_norm", "attn_v_inp_norm"},
    {"attn.wq_du", "attn_q"},
    {"attn.wk_dv", "attn_k"},
    {"attn.wv_dv", "attn_v"},
    {"attn.wr_du", "attn_rel"},
    {"attn.wo_ud", "attn_output"},
    {"attn.gate_attn", "attn_gate"},
    {"attn.attn_sink_proj", "attn_sink_proj"},
    {"attn.q_l2_clip.scale", "attn_q_clip.weight"},
    {"attn.rel_l2_clip.scale", "attn_rel_clip.weight"},
    {"attn.k_sconv.weight_proj", "attn_k_conv_proj.weight"},
    {"attn.v_sconv.weight_proj", "attn_v_conv_proj.weight"},
    {"mlp_norm", "ffn_norm"},
    {"mlp.gate.bias", "exp_probs_b.bias"},
    {"mlp.experts.w2_weight", "ffn_down_exps.weight"}};

void InklingTensors(const HubConfig& config, TensorTable& table) {
  table.Model("embed", "token_embd");
  table.Model("embed_norm", "token_embd_norm");
  table.Model("unembed", "output");
  MapDepthMixers(config, table);
  MapExpertScales("mlp.experts.w13_weight", "ffn_gate_up_exps.scale", table);
  MapExpertScales("mlp.experts.w2_weight", "ffn_down_exps.scale", table);
  for (const auto& [from, to] : kInklingLayerNames) table.Layers(from, to);
  for (const char of : {'k', 'v'}) {
    const std::string name = fmt::format("attn_{}_conv.weight", of);
    table.Layers(fmt::format("attn.{}_sconv.weight", of), name, Taps);
    table.Layers(fmt::format("attn.{}_sconv.static_w", of), name, OldestTapFirst::Of);
  }
  table.Layers("attn.rel_logits_proj.proj", "attn_rel_bias.weight",
               [](const TensorView& profiles) { return profiles.Swap(0, 1); });
  table.Layers("mlp.experts.w13_weight", "ffn_gate_up_exps.weight", [](const TensorView& both) {
    const TensorView::Shape& shape = both.shape();
    return both.Reshape({shape.front(), kRest, 2, shape.back()}).Swap(1, 2).Reshape(shape);
  });
}

}  // namespace

extern const HubFamily kInkling2Folder = {
    {"inkling2_loop", "inkling2_loop_text"},
    R"({"rms_norm_eps": 1e-6, "head_dim": 128, "num_key_value_heads": 8, "swa_num_attention_heads": 24,
        "swa_num_key_value_heads": 8, "max_position_embeddings": 1048576, "tie_word_embeddings": false,
        "qk_l2_clip_threshold": 22.627417, "rel_l2_clip_threshold": 8, "log_scaling_n_floor": 8192,
        "mlp_gate_softcap": 4, "mlp_up_softcap": 25, "final_logit_softcapping": 30})",
    InklingKeys,
    InklingTensors,
    /*read_constants=*/nullptr,
    /*refuses_unknown=*/true};

}  // namespace kvasir
