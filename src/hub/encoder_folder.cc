#include "hub/encoder_folder.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <initializer_list>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "model/vision/encoder_config.h"

namespace kvasir {
namespace {

using EncoderNames = std::initializer_list<std::pair<std::string_view, std::string_view>>;

struct EncoderFolder {
  const HubConfig& whole;
  HubConfig vision;
  const HubConfig& images;
  GgufMetadata& keys;
  TensorTable& table;
  uint32_t layer_count = 0;

  void Key(std::string_view key, uint32_t value) const {
    keys.Uint(fmt::format("clip.vision.{}", key), value);
  }
  void Epsilon(std::string_view key) const {
    keys.Float("clip.vision.attention.layer_norm_epsilon", vision.Number(key, 1e-6));
  }
  // Where config.json is silent, the arguments are what Transformers assumes.
  void Sizes(uint32_t patch, uint32_t width, uint32_t layers, uint32_t heads) {
    layer_count = std::min(vision.Size("num_hidden_layers|depth", layers), kMaxLayers + 1);
    Key("patch_size", vision.Size("patch_size", patch));
    Key("embedding_length", vision.Size("hidden_size", width));
    Key("block_count", layer_count);
    Key("attention.head_count", vision.Size("num_attention_heads|num_heads", heads));
  }
  void Names(std::string_view prefix, EncoderNames names) const {
    for (const auto& [from, to] : names) table.Model(fmt::format("{}{}", prefix, from), to);
  }
  void Layers(std::string_view prefix, EncoderNames names, const TensorChange& change = {}) const {
    for (uint32_t i = 0; i < layer_count; ++i) {
      for (const auto& [from, to] : names) {
        table.Model(fmt::format("{}.{}.{}", prefix, i, from), fmt::format("v.blk.{}.{}", i, to),
                    change);
      }
    }
  }
};

void RequireEncoderText(const HubConfig& config, std::string_view key, std::string_view value) {
  if (config.Text(key, value) != value) config.Refuse(key);
}

void MapSiglip(EncoderFolder& folder, const std::string& prefix) {
  RequireEncoderText(folder.vision, "hidden_act", "gelu_pytorch_tanh");
  folder.Epsilon("layer_norm_eps");
  folder.Key("image_size", folder.vision.Size("image_size", 224));
  folder.Names(prefix, {{"embeddings.patch_embedding", "v.patch_embd"},
                        {"embeddings.position_embedding", "v.position_embd"},
                        {"post_layernorm", "v.post_ln"}});
  folder.Layers(prefix + "encoder.layers", {{"layer_norm1", "ln1"},
                                            {"self_attn.q_proj", "attn_q"},
                                            {"self_attn.k_proj", "attn_k"},
                                            {"self_attn.v_proj", "attn_v"},
                                            {"self_attn.out_proj", "attn_out"},
                                            {"layer_norm2", "ln2"},
                                            {"mlp.fc1", "ffn_up"},
                                            {"mlp.fc2", "ffn_down"}});
}

void MapSmolVlm(EncoderFolder& folder) {
  const HubConfig& images = folder.images;
  folder.Sizes(32, 1152, 12, 16);
  MapSiglip(folder, "vision_model.");
  folder.table.Model("connector.modality_projection.proj", "mm.model.fc");
  folder.Key("projector.scale_factor", folder.whole.Size("scale_factor", 2));
  folder.Key("preproc_image_size", images.Child("size").Size("longest_edge"));
  if (!images.Flag("do_image_splitting", true)) images.Refuse("do_image_splitting");
  if (images.Child("max_image_size").Size("longest_edge") !=
      folder.vision.Size("image_size", 224)) {
    images.Refuse("max_image_size", "is not the image_size of config.json");
  }
}

void MapGemma3Encoder(EncoderFolder& folder) {
  folder.Sizes(16, 768, 12, 12);
  MapSiglip(folder, "vision_tower.vision_model.");
  MapSiglip(folder, "vision_tower.");
  folder.table.Model("multi_modal_projector.mm_soft_emb_norm", "mm.soft_emb_norm", PlusOne);
  folder.table.Model("multi_modal_projector.mm_input_projection_weight",
                     "mm.input_projection.weight");
  const uint32_t patches =
      folder.vision.Size("image_size", 224) / folder.vision.Size("patch_size", 16);
  const double lines = std::sqrt(folder.whole.Size("mm_tokens_per_image", 256));
  folder.Key("projector.scale_factor", patches / static_cast<uint32_t>(lines));
  if (folder.images.Flag("do_pan_and_scan", false)) folder.images.Refuse("do_pan_and_scan");
}

void MapQwenEncoder(EncoderFolder& folder) {
  const HubConfig& vision = folder.vision;
  folder.Sizes(16, 1152, 27, 16);
  RequireEncoderText(vision, "hidden_act", "gelu_pytorch_tanh");
  if (vision.Size("temporal_patch_size", 2) != 2) vision.Refuse("temporal_patch_size");
  const uint32_t merge = vision.Size("spatial_merge_size", 2);
  folder.Key("spatial_merge_size", merge);
  const double cell = std::pow(1.0 * merge * vision.Size("patch_size", 16), 2);
  for (const auto& [key, old, edge] : {std::tuple{kMinImageRowsKey, "min_pixels", "shortest_edge"},
                                       {kMaxImageRowsKey, "max_pixels", "longest_edge"}}) {
    const uint32_t pixels =
        folder.images.Has(old) ? folder.images.Size(old) : folder.images.Child("size").Size(edge);
    folder.keys.Uint(key, std::max(1u, static_cast<uint32_t>(pixels / cell)));
  }
  for (const uint64_t frame : {0, 1}) {
    folder.table.Model("visual.patch_embed.proj.weight",
                       frame == 0 ? "v.patch_embd.weight" : "v.patch_embd.weight.1",
                       [frame](const TensorView& both) {
                         return both.Slice(2, frame, 1).Reshape({both.shape()[0], kRest});
                       });
  }
  folder.Names("visual.", {{"patch_embed.proj.bias", "v.patch_embd.bias"},
                           {"pos_embed", "v.position_embd"},
                           {"merger.norm", "v.post_ln"},
                           {"merger.linear_fc1", "mm.0"},
                           {"merger.linear_fc2", "mm.2"}});
  folder.Layers("visual.blocks", {{"norm1", "ln1"},
                                  {"attn.qkv", "attn_qkv"},
                                  {"attn.proj", "attn_out"},
                                  {"norm2", "ln2"},
                                  {"mlp.linear_fc1", "ffn_up"},
                                  {"mlp.linear_fc2", "ffn_down"}});
  const std::vector<int32_t> layers = vision.Has("deepstack_visual_indexes")
                                          ? vision.Counts("deepstack_visual_indexes")
                                          : std::vector{8, 16, 24};
  for (size_t i = 0; i < layers.size(); ++i) {
    const std::string to = fmt::format("v.deepstack.{}.", layers[i]);
    folder.Names(fmt::format("visual.deepstack_merger_list.{}.", i),
                 {{"norm", to + "norm"}, {"linear_fc1", to + "fc1"}, {"linear_fc2", to + "fc2"}});
  }
}

// Gemma 4 has the channels of a pixel together, and GGUF the pixels of a channel.
TensorView ChannelsFirst(const TensorView& rows) {
  const uint64_t count = rows.value_count() / rows.shape().back();
  return rows.Reshape({count, kRest, 3}).Swap(1, 2).Reshape(rows.shape());
}

void MapGemma4Images(EncoderFolder& folder) {
  folder.Epsilon("rms_norm_eps");
  folder.Key("projector.scale_factor", folder.vision.Size("pooling_kernel_size", 3));
  folder.keys.Uint(kMaxImageRowsKey, folder.images.Size("max_soft_tokens", 280));
  folder.table.Model("embed_vision.embedding_projection", "mm.input_projection");
}

void MapGemma4Encoder(EncoderFolder& folder) {
  folder.Sizes(16, 768, 16, 12);
  RequireEncoderText(folder.vision, "hidden_activation", "gelu_pytorch_tanh");
  MapGemma4Images(folder);
  folder.table.Model("vision_tower.patch_embedder.input_proj", "v.patch_embd", ChannelsFirst);
  folder.Names("vision_tower.",
               {{"patch_embedder.position_embedding_table", "v.position_embd.weight"},
                {"std_bias", "v.std_bias"},
                {"std_scale", "v.std_scale"}});
  constexpr std::string_view kLayers = "vision_tower.encoder.layers";
  folder.Layers(kLayers, {{"input_layernorm", "ln1"},
                          {"self_attn.q_norm", "attn_q_norm"},
                          {"self_attn.k_norm", "attn_k_norm"},
                          {"post_attention_layernorm", "attn_post_norm"},
                          {"pre_feedforward_layernorm", "ln2"},
                          {"post_feedforward_layernorm", "ffn_post_norm"}});
  for (const auto& [from, to] : {std::pair<std::string, std::string>{"self_attn.q_proj", "attn_q"},
                                 {"self_attn.k_proj", "attn_k"},
                                 {"self_attn.v_proj", "attn_v"},
                                 {"self_attn.o_proj", "attn_out"},
                                 {"mlp.gate_proj", "ffn_gate"},
                                 {"mlp.up_proj", "ffn_up"},
                                 {"mlp.down_proj", "ffn_down"}}) {
    folder.Layers(kLayers, {{from + ".linear", to}});
    if (!folder.vision.Flag("use_clipped_linears", false)) continue;
    for (const char* bound : {".input_min", ".input_max", ".output_min", ".output_max"}) {
      folder.Layers(kLayers, {{from + bound, to + bound}});
    }
  }
}

void MapGemma4Unified(EncoderFolder& folder) {
  folder.Key("patch_size", folder.vision.Size("patch_size", 16));
  folder.Key("embedding_length", folder.vision.Size("mm_embed_dim", 3840));
  MapGemma4Images(folder);
  TensorTable& table = folder.table;
  table.Model("vision_embedder.patch_ln1", "v.patch_norm.1", ChannelsFirst);
  table.Model("vision_embedder.patch_dense.weight", "v.patch_embd.weight", ChannelsFirst);
  table.Model("vision_embedder.pos_embedding", "v.position_embd.weight",
              [](const TensorView& both) { return both.Swap(0, 1); });
  folder.Names("vision_embedder.", {{"patch_dense.bias", "v.patch_embd.bias"},
                                    {"patch_ln2", "v.patch_norm.2"},
                                    {"pos_norm", "v.patch_norm.3"}});
}

void MapPixtral(EncoderFolder& folder) {
  const HubConfig& vision = folder.vision;
  folder.Sizes(16, 1024, 24, 16);
  const bool has_silu = vision.Text("hidden_act", "gelu") == "silu";
  if (!has_silu) RequireEncoderText(vision, "hidden_act", "gelu");
  folder.keys.Bool("clip.use_silu", has_silu);
  RequireEncoderText(folder.whole, "projector_hidden_act", "gelu");
  if (folder.whole.Number("vision_feature_layer", -1) != -1) {
    folder.whole.Refuse("vision_feature_layer");
  }
  folder.Key("spatial_merge_size", folder.whole.Size("spatial_merge_size", 2));
  folder.Key("image_size", folder.images.Child("size").Size("longest_edge"));
  folder.Names("vision_tower.", {{"patch_conv", "v.patch_embd"}, {"ln_pre", "v.pre_ln"}});
  folder.Names("multi_modal_projector.", {{"norm", "mm.input_norm"},
                                          {"patch_merger.merging_layer", "mm.patch_merger"},
                                          {"linear_1", "mm.1"},
                                          {"linear_2", "mm.2"}});
  constexpr std::string_view kLayers = "vision_tower.transformer.layers";
  folder.Layers(
      kLayers, {{"attention.q_proj", "attn_q"}, {"attention.k_proj", "attn_k"}},
      InterleavedPairs(vision.Size("hidden_size", 1024) / vision.Size("num_attention_heads", 16)));
  folder.Layers(kLayers, {{"attention_norm", "ln1"},
                          {"attention.v_proj", "attn_v"},
                          {"attention.o_proj", "attn_out"},
                          {"ffn_norm", "ln2"},
                          {"feed_forward.gate_proj", "ffn_gate"},
                          {"feed_forward.up_proj", "ffn_up"},
                          {"feed_forward.down_proj", "ffn_down"}});
}

struct EncoderFolderFamily {
  std::array<std::string_view, 7> model_types;
  std::string_view name;  // In mmproj files.
  void (*map)(EncoderFolder& folder);
  bool normalizes = true;  // Unless the folder says otherwise.
};

constexpr EncoderFolderFamily kEncoderFolderFamilies[] = {
    {{"gemma3"}, "gemma3", MapGemma3Encoder},
    {{"gemma4"}, "gemma4v", MapGemma4Encoder, false},
    {{"gemma4_unified"}, "gemma4uv", MapGemma4Unified, false},
    {{"idefics3", "smolvlm"}, "idefics3", MapSmolVlm},
    {{"mistral3"}, "pixtral", MapPixtral},
    {{"qwen3_vl", "qwen3_vl_moe", "qwen3_5", "qwen3_5_moe", "qwen4", "qwen4_moe", "qwen4_exp"},
     "qwen3vl_merger",
     MapQwenEncoder}};

void WritePixelKeys(const HubConfig& images, bool normalizes, GgufMetadata& keys) {
  for (const char* key : {"do_resize", "do_rescale"}) {
    if (!images.Flag(key, true)) images.Refuse(key);
  }
  if (std::abs(images.Number("rescale_factor", 1.0 / 255) * 255 - 1) > 1e-6) {
    images.Refuse("rescale_factor");
  }
  for (const auto& [key, plain] : {std::pair{"image_mean", 0.0}, {"image_std", 1.0}}) {
    std::vector<double> values = {plain};
    if (images.Flag("do_normalize", normalizes)) values = images.Numbers(key);
    if (values.size() == 1) values.resize(3, values[0]);
    if (values.size() != 3) images.Fail(key, "is not three numbers");
    keys.Floats(fmt::format("clip.vision.{}", key),
                std::vector<float>(values.begin(), values.end()));
  }
  if (!images.Has("resample")) return;
  constexpr ResizeFilter kOfPillow[] = {ResizeFilter::kLanczos, ResizeFilter::kBilinear,
                                        ResizeFilter::kBicubic};  // From 1.
  const uint32_t filter = images.Count("resample") - 1;
  if (filter >= std::size(kOfPillow)) return images.Refuse("resample");
  keys.Uint(kImageFilterKey, static_cast<uint32_t>(kOfPillow[filter]));
}

}  // namespace

void MapEncoder(const HubConfig& config, const HubConfig& images, GgufMetadata& keys,
                TensorTable& table) {
  table.Skip("");
  const std::string type = config.Text("model_type");
  for (const EncoderFolderFamily& family : kEncoderFolderFamilies) {
    if (type.empty() || std::ranges::count(family.model_types, type) == 0) continue;
    keys.String("clip.projector_type", family.name);
    EncoderFolder folder = {config, config.Child("vision_config"), images, keys, table};
    const HubConfig rope = folder.vision.Child("rope_parameters").WithDefaults(folder.vision);
    if (rope.Has("rope_theta")) keys.Float(kEncoderRopeBaseKey, rope.Number("rope_theta"));
    WritePixelKeys(images, family.normalizes, keys);
    return family.map(folder);
  }
  config.Refuse("model_type", "has an encoder that is not supported");
}

}  // namespace kvasir
