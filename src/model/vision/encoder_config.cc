#include "model/vision/encoder_config.h"

#include <algorithm>
#include <cmath>
#include <optional>

#include "gguf/quoted_text.h"
#include "model/encoder/reader.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxImageSide = 4096;

// How the layers of a family differ, apart from the tensors that they have.
struct LayerStyle {
  EncoderOp norm = EncoderOp::kLayerNorm;
  double eps = 1e-6;
  EncoderActivation activation = EncoderActivation::kGeluTanh;
  bool has_gate = false;
  bool norms_everything = false;  // Also each head, and what attention and the network add to x.
};

EncoderLayer ReadEncoderLayer(EncoderReader& in, const EncoderConfig& config,
                              const LayerStyle& style, uint32_t index) {
  const std::string at = fmt::format("v.blk.{}.", index);
  const uint32_t width = config.width;
  const auto with_norm = [&](const std::string& name, uint32_t group) {
    if (style.norms_everything) in.Norm(style.norm, name, style.eps, group);
    return in.To(width);
  };
  const auto heads = [&](const char* name, uint32_t part, const std::string& norm) {
    in.Has(at + "attn_qkv.weight") ? in.From(width).Linear(at + "attn_qkv", part, 3)
                                   : in.From(width).Linear(at + name);
    return with_norm(norm, config.head_dim());
  };
  EncoderLayer layer;
  layer.attention_norm = in.From(width).Norm(style.norm, at + "ln1", style.eps).To(width);
  layer.query = heads("attn_q", 0, at + "attn_q_norm");
  layer.key = heads("attn_k", 1, at + "attn_k_norm");
  layer.value = heads("attn_v", 2, "");
  in.From(width).Linear(at + "attn_out");
  layer.attention_out = with_norm(at + "attn_post_norm", 0);

  // Early files of SmolVLM and Gemma 3 have these two names the wrong way round.
  const GgufTensor* up = in.file().FindTensor(at + "ffn_up.weight");
  const bool is_swapped = up != nullptr && up->cols() != width;
  layer.ffn_norm = in.From(width).Norm(style.norm, at + "ln2", style.eps).To(width);
  in.From(width).Linear(at + (is_swapped ? "ffn_down" : "ffn_up"));
  const uint32_t hidden = in.width();
  layer.up = (style.has_gate ? in : in.Apply(style.activation)).To(hidden);
  if (style.has_gate) {
    layer.gate = in.From(width).Linear(at + "ffn_gate").Apply(style.activation).To(hidden);
  }
  in.From(hidden).Linear(at + (is_swapped ? "ffn_up" : "ffn_down"));
  layer.down = with_norm(at + "ffn_post_norm", 0);
  return layer;
}

void ReadEncoderLayers(EncoderReader& in, EncoderConfig& config, const LayerStyle& style) {
  config.head_count = in.Size("clip.vision.attention.head_count", config.width);
  const uint32_t dim = config.head_dim();
  if (dim * config.head_count != config.width || dim % 4 != 0 || dim > kMaxEncoderHeadDim) {
    return in.Fail(Unimplemented("{} heads in a width of {} are not supported", config.head_count,
                                 config.width));
  }
  if (!style.norms_everything) config.attention_scale = 1 / std::sqrt(static_cast<float>(dim));
  const uint32_t count = in.Size("clip.vision.block_count", kMaxLayers);
  for (uint32_t i = 0; i < count && in.status().ok(); ++i) {
    config.layers.push_back(ReadEncoderLayer(in, config, style, i));
  }
}

double EpsilonOf(EncoderReader& in) {
  return in.Positive("clip.vision.attention.layer_norm_epsilon", 1e-6);
}

uint32_t ScaleFactorOf(EncoderReader& in, uint32_t fallback) {
  return in.Size("clip.vision.projector.scale_factor", 8, fallback);
}

uint32_t PatchValues(const EncoderConfig& config) { return 3 * config.patch * config.patch; }

// SigLIP (Zhai et al. 2023, arXiv:2303.15343). It leaves the projector's list open.
void ReadSiglip(EncoderReader& in, EncoderConfig& config) {
  const double eps = EpsilonOf(in);
  config.images.side = in.Size("clip.vision.image_size", kMaxImageSide);
  if (config.images.side < config.patch * config.merge) {
    in.Fail(InvalidArgument("clip.vision.image_size is too small for its patches"));
  }
  in.From(PatchValues(config)).Linear("v.patch_embd").Positions(EncoderOp::kGridPositions);
  config.stem = in.To(config.width);
  ReadEncoderLayers(in, config, {.eps = eps});
  in.From(config.width).Norm(EncoderOp::kLayerNorm, "v.post_ln", eps);
}

void ReadSmolVlm(EncoderReader& in, const ModelConfig& /*text*/, EncoderConfig& config) {
  ImageSettings& images = config.images;
  config.merge = ScaleFactorOf(in, 2);
  ReadSiglip(in, config);
  in.Merge(EncoderOp::kJoin, config.patches_per_row()).Linear("mm.model.fc");
  images.sizing = ImageSizing::kTiles;
  images.filter = ResizeFilter::kLanczos;
  images.max_side = in.Size("clip.vision.preproc_image_size", kMaxImageSide, 4 * images.side);
  images.marker = images.placeholder = "<image>";
  images.before = images.after = "<fake_token_around_image>";
}

void ReadGemma3Encoder(EncoderReader& in, const ModelConfig& text, EncoderConfig& config) {
  ImageSettings& images = config.images;
  config.merge = ScaleFactorOf(in, 4);
  ReadSiglip(in, config);
  in.Merge(EncoderOp::kSum, config.patches_per_row(), 1.0 / config.patches_per_row())
      .Norm(EncoderOp::kRmsNorm, "mm.soft_emb_norm", EpsilonOf(in))
      .TransposedLinear("mm.input_projection", text.d_model);
  images.sizing = ImageSizing::kSquare;
  images.filter = ResizeFilter::kBilinear;
  images.marker = "<start_of_image>";
  images.placeholder = "<image_soft_token>";
  images.before = "\n\n<start_of_image>";
  images.after = "<end_of_image>\n\n";
}

void ReadQwenEncoder(EncoderReader& in, const ModelConfig& text, EncoderConfig& config) {
  const LayerStyle style;  // The file's epsilon is that of the text model.
  config.merge = in.Size("clip.vision.spatial_merge_size", 8, 2);
  config.rope = EncoderRope::kHalves;
  // The convolution is over two frames, and a picture is both.
  in.From(PatchValues(config)).Linear("v.patch_embd");
  in.last().addend = in.Matrix("v.patch_embd.weight.1", in.width(), PatchValues(config));
  config.stem = in.Positions(EncoderOp::kGridPositions).To(config.width);
  ReadEncoderLayers(in, config, style);
  for (size_t i = 0; i < config.layers.size(); ++i) {
    const std::string at = fmt::format("v.deepstack.{}.", i);
    if (!in.Has(at + "fc1.weight")) continue;
    in.From(config.width)
        .Merge(EncoderOp::kJoin, config.patches_per_row())
        .Norm(style.norm, at + "norm", style.eps);
    in.Linear(at + "fc1").Apply(EncoderActivation::kGelu).Linear(at + "fc2");
    config.layers[i].deepstack = in.To(text.d_model);
  }
  in.From(config.width)
      .Norm(style.norm, "v.post_ln", style.eps)
      .Merge(EncoderOp::kJoin, config.patches_per_row());
  in.Linear("mm.0").Apply(EncoderActivation::kGelu).Linear("mm.2");
  config.images.sizing = ImageSizing::kWithinRows;
  config.images.min_rows = 64;
  config.images.marker = config.images.placeholder = "<|image_pad|>";
}

// What both forms of Gemma 4 share. REQUIRES: the last step adds the positions.
void SetGemma4Images(EncoderReader& in, EncoderConfig& config) {
  ImageSettings& images = config.images;
  images.sizing = ImageSizing::kFillingRows;
  images.max_rows = 280;
  images.max_side = in.last().group / config.merge * config.merge * config.patch;
  if (images.max_side == 0) in.Fail(InvalidArgument("the table of positions is too short"));
  images.marker = images.placeholder = "<|image|>";
  images.before = "<|image>";
  images.after = "<image|>";
}

void ReadGemma4Encoder(EncoderReader& in, const ModelConfig& /*text*/, EncoderConfig& config) {
  const double eps = EpsilonOf(in);
  config.merge = ScaleFactorOf(in, 3);
  config.rope = EncoderRope::kHalfPerAxis;
  config.rope_base = 100;
  for (size_t c = 0; c < config.mean.size(); ++c) {  // The model itself maps 0..1 to -1..1.
    config.deviation[c] /= 2;
    config.mean[c] += config.deviation[c];
  }
  in.From(PatchValues(config)).Linear("v.patch_embd").Positions(EncoderOp::kAxisPositions);
  SetGemma4Images(in, config);
  config.stem = in.To(config.width);
  ReadEncoderLayers(
      in, config,
      {.norm = EncoderOp::kRmsNorm, .eps = eps, .has_gate = true, .norms_everything = true});
  in.From(config.width)
      .Merge(EncoderOp::kSum, config.patches_per_row(),
             std::sqrt(config.width) / config.patches_per_row());
  if (in.Has("v.std_bias")) in.Standardize("v.std_bias", "v.std_scale");
  in.Norm(EncoderOp::kRmsNorm, "", eps).Linear("mm.input_projection");
}

// It has no layers, and one large patch for each row.
void ReadGemma4Unified(EncoderReader& in, const ModelConfig& /*text*/, EncoderConfig& config) {
  constexpr double kEps = 1e-5;
  config.patch *= ScaleFactorOf(in, 3);
  in.From(PatchValues(config)).Norm(EncoderOp::kLayerNorm, "v.patch_norm.1", kEps);
  in.Linear("v.patch_embd").Norm(EncoderOp::kLayerNorm, "v.patch_norm.2", kEps);
  in.Positions(EncoderOp::kAxisPositions);
  SetGemma4Images(in, config);
  config.stem = in.Norm(EncoderOp::kLayerNorm, "v.patch_norm.3", kEps).To(config.width);
  in.From(config.width).Norm(EncoderOp::kRmsNorm, "", EpsilonOf(in)).Linear("mm.input_projection");
}

void ReadPixtral(EncoderReader& in, const ModelConfig& text, EncoderConfig& config) {
  const bool has_silu = in.file().FindBool("clip.use_silu").value_or(false);
  const LayerStyle style = {EncoderOp::kRmsNorm, 1e-5,
                            has_silu ? EncoderActivation::kSilu : EncoderActivation::kGelu, true};
  config.merge = in.Size("clip.vision.spatial_merge_size", 8, 1);
  config.rope = EncoderRope::kNeighbours;
  in.From(PatchValues(config)).Linear("v.patch_embd").Norm(style.norm, "v.pre_ln", style.eps);
  config.stem = in.To(config.width);
  ReadEncoderLayers(in, config, style);
  in.From(config.width);
  if (config.merge > 1 || in.Has("mm.patch_merger.weight")) {
    in.Norm(style.norm, "mm.input_norm", text.norm_eps);
    in.Merge(EncoderOp::kInterleave, config.patches_per_row()).Linear("mm.patch_merger");
  }
  in.Linear("mm.1").Apply(EncoderActivation::kGelu).Linear("mm.2");
  ImageSettings& images = config.images;
  images.sizing = ImageSizing::kWithinSide;
  images.max_side = in.Size("clip.vision.preproc_image_size", kMaxImageSide,
                            in.Size("clip.vision.image_size", kMaxImageSide));
  images.marker = images.placeholder = "[IMG]";
  images.line_break = "[IMG_BREAK]";
  images.after = "[IMG_END]";
}

struct EncoderFamily {
  std::string_view name;
  // The last list of steps that it begins is the projector.
  void (*read)(EncoderReader& in, const ModelConfig& text, EncoderConfig& config);
  std::array<std::string_view, 6> architectures;  // The text models that can use its rows.
};

constexpr EncoderFamily kEncoderFamilies[] = {
    {"gemma3", ReadGemma3Encoder, {"gemma3"}},
    {"gemma4uv", ReadGemma4Unified, {"gemma4"}},
    {"gemma4v", ReadGemma4Encoder, {"gemma4"}},
    {"idefics3", ReadSmolVlm, {"llama"}},
    {"pixtral", ReadPixtral, {"mistral3", "mistral4", "llama", "deepseek2"}},
    {"qwen3vl_merger",
     ReadQwenEncoder,
     {"qwen3vl", "qwen3vlmoe", "qwen35", "qwen35moe", "qwen4", "qwen4exp"}}};

// Ollama's converter writes another number here, so it only explains why the tensors do not fit.
uint64_t StatedTextWidth(const GgufFile& file, const ModelConfig& text) {
  return file.FindUint("clip.vision.projection_dim").value_or(text.d_model);
}

Status ForeignEncoder(const GgufFile& file, std::string_view family, const ModelConfig& text) {
  return InvalidArgument(
      "this encoder ({}, embeddings of {}) does not belong to the model ({}, embeddings of {}); "
      "use the mmproj file from the model's repository",
      family, StatedTextWidth(file, text), text.architecture, text.d_model);
}

StatusOr<const EncoderFamily*> EncoderFamilyOf(const GgufFile& file, const ModelConfig& text) {
  std::optional<std::string_view> name = file.FindString("clip.vision.projector_type");
  if (!name.has_value()) name = file.FindString("clip.projector_type");
  if (!name.has_value()) return InvalidArgument("is no mmproj file with a vision encoder");
  std::string known;
  for (const EncoderFamily& family : kEncoderFamilies) {
    known += fmt::format("{}{}", known.empty() ? "" : ", ", family.name);
    if (family.name != *name) continue;
    if (std::ranges::count(family.architectures, text.architecture) > 0) return &family;
    return ForeignEncoder(file, *name, text);
  }
  return Unimplemented("the encoder {} is not supported, only {}", Quoted(*name), known);
}

}  // namespace

uint32_t EncoderConfig::row_floats() const {
  uint32_t floats = text_width;
  for (const EncoderLayer& layer : layers) floats += layer.deepstack.empty() ? 0 : text_width;
  return floats;
}

StatusOr<EncoderConfig> ReadEncoderConfig(const GgufFile& mmproj, const ModelConfig& text,
                                          uint32_t max_rows) {
  KV_ASSIGN_OR_RETURN(const EncoderFamily* family, EncoderFamilyOf(mmproj, text));
  EncoderConfig config;
  EncoderReader in(mmproj, config);
  config.family = family->name;
  config.text_width = text.d_model;
  config.patch = in.Size("clip.vision.patch_size", 64);
  config.mean = in.Colour("clip.vision.image_mean");
  config.deviation = in.Colour("clip.vision.image_std");
  config.width = in.Size("clip.vision.embedding_length", kMaxEncoderWidth / 8);
  if (config.width % 32 != 0) in.Fail(Unimplemented("the encoder's width is no multiple of 32"));
  config.rope_base = 10000;
  ImageSettings& images = config.images;
  images.max_rows = kMaxImageRows;
  family->read(in, text, config);
  config.projector = in.To(text.d_model);
  if (!in.status().ok() && StatedTextWidth(mmproj, text) != text.d_model)
    return ForeignEncoder(mmproj, family->name, text);

  config.rope_base = std::max(1.0, in.Positive(kEncoderRopeBaseKey, config.rope_base));
  images.row_pixels = config.patch * config.merge;
  const uint32_t own_rows = in.Size(kMaxImageRowsKey, UINT32_MAX, images.max_rows);
  images.max_rows = max_rows != 0 ? max_rows : std::min(own_rows, kDefaultImageRows);
  if (images.sizing == ImageSizing::kSquare) images.max_rows = MaxUnitRows(images);
  images.min_rows =
      std::min(in.Size(kMinImageRowsKey, UINT32_MAX, images.min_rows), images.max_rows);
  const std::optional<uint64_t> filter = mmproj.FindUint(kImageFilterKey);
  if (filter.has_value() && *filter <= static_cast<uint64_t>(ResizeFilter::kLanczos)) {
    images.filter = static_cast<ResizeFilter>(*filter);
  }
  if (config.row_floats() / text.d_model > text.layer_count() + 1) {
    in.Fail(InvalidArgument("the encoder has embeddings for more layers than the model has"));
  }
  KV_RETURN_IF_ERROR(in.status());
  return config;
}

}  // namespace kvasir
