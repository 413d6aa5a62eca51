#include "model/vision/encoder_config.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <optional>
#include <utility>

#include "gguf/quoted_text.h"

namespace kvasir {
namespace {

constexpr uint32_t kMaxEncoderWidth = 1 << 16;
constexpr uint32_t kMaxImageSide = 4096;

// Appends steps to a configuration, and checks their tensors against the width of the rows so far.
// A problem does not stop the caller, so that a family reads like a table. status() has the first.
class EncoderReader {
 public:
  EncoderReader(const GgufFile& file, EncoderConfig& config) : file_(file), config_(config) {}

  const Status& status() const { return status_; }
  void Fail(const Status& status) { status_.Update(status); }
  const GgufFile& file() const { return file_; }
  bool Has(const std::string& tensor) const { return file_.FindTensor(tensor) != nullptr; }

  // A number from 1 to `most`.
  uint32_t Size(std::string_view key, uint32_t most, std::optional<uint32_t> fallback = {}) {
    const StatusOr<uint64_t> value =
        fallback ? file_.GetUintOr(key, *fallback) : file_.GetUint(key);
    if (value.ok() && *value >= 1 && *value <= most) return static_cast<uint32_t>(*value);
    Fail(value.ok() ? InvalidArgument("{} is {}, but must be 1 to {}", key, *value, most)
                    : value.status());
    return 1;
  }

  double Positive(std::string_view key, double fallback) {
    const StatusOr<double> value = file_.GetFloatOr(key, fallback);
    if (value.ok() && *value > 0 && std::isfinite(*value)) return *value;
    Fail(InvalidArgument("{} must be a positive number", key));
    return fallback;
  }

  std::array<float, 3> Colour(std::string_view key) {
    const StatusOr<GgufNumbers> values = file_.GetNumbers(key);
    std::array<float, 3> colour = {1, 1, 1};
    if (!values.ok() || values->size() != colour.size()) {
      Fail(InvalidArgument("{} must be three numbers", key));
      return colour;
    }
    for (size_t i = 0; i < colour.size(); ++i) colour[i] = static_cast<float>(values->Float(i));
    return colour;
  }

  // Begins a list of steps for rows of this width.
  EncoderReader& From(uint32_t width) {
    begin_ = static_cast<uint32_t>(config_.steps.size());
    width_ = width;
    return *this;
  }
  // Ends the list. `width` is what its rows must have by then; 0: any.
  EncoderSteps To(uint32_t width) {
    if (width != 0 && width != width_) {
      Fail(InvalidArgument("tensor {} gives {} values instead of {}", Quoted(last_matrix_), width_,
                           width));
    }
    return {begin_, static_cast<uint32_t>(config_.steps.size())};
  }
  uint32_t width() const { return width_; }
  EncoderStep& last() { return config_.steps.back(); }

  // The rows of the tensor are `part_count` matrices, of which the step uses one.
  EncoderReader& Linear(const std::string& name, uint32_t part = 0, uint32_t part_count = 1) {
    last_matrix_ = name + ".weight";
    const GgufTensor* tensor = file_.FindTensor(last_matrix_);
    const uint64_t count = tensor == nullptr ? 1 : tensor->dims[tensor->dim_count - 1];
    const uint32_t rows = static_cast<uint32_t>(std::min<uint64_t>(count, kMaxEncoderWidth));
    EncoderStep& step = Add(EncoderOp::kLinear, std::max(rows / part_count, 1u));
    step.first_row = part * step.width;
    step.weight = Matrix(last_matrix_, step.width * part_count, step.in_width);
    if (Has(name + ".bias")) step.bias = Vector(name + ".bias", rows);
    step.input = BoundsOf(name + ".input");
    step.output = BoundsOf(name + ".output");
    return *this;
  }

  EncoderReader& TransposedLinear(const std::string& name, uint32_t width) {
    EncoderStep& step = Add(EncoderOp::kLinear, width);
    step.transposed = true;
    last_matrix_ = step.weight = Matrix(name + ".weight", step.in_width, width);
    return *this;
  }

  // Without a name, the norm has no weight. `group` is 0 for whole rows.
  EncoderReader& Norm(EncoderOp op, const std::string& name, double eps, uint32_t group = 0) {
    EncoderStep& step = Add(op, width_);
    step.number = static_cast<float>(eps);
    step.group = group == 0 ? width_ : group;
    if (!name.empty()) step.weight = Vector(name + ".weight", step.group);
    if (op == EncoderOp::kLayerNorm) step.bias = Vector(name + ".bias", step.group);
    return *this;
  }

  EncoderReader& Apply(EncoderActivation function) {
    Add(EncoderOp::kActivation, width_).activation = function;
    return *this;
  }

  EncoderReader& Standardize(const std::string& bias, const std::string& weight) {
    EncoderStep& step = Add(EncoderOp::kStandardize, width_);
    step.bias = Vector(bias, width_);
    step.weight = Vector(weight, width_);
    return *this;
  }

  EncoderReader& Positions(EncoderOp op) {
    const std::string name = "v.position_embd.weight";
    const GgufTensor* tensor = file_.FindTensor(name);
    const uint64_t rows = std::min<uint64_t>(tensor ? tensor->rows() : 0, kMaxEncoderWidth);
    const bool is_grid = op == EncoderOp::kGridPositions;
    EncoderStep& step = Add(op, width_);
    step.group = std::max(1u, static_cast<uint32_t>(is_grid ? std::sqrt(rows) : rows * 0.5));
    step.weight = Matrix(name, step.group * (is_grid ? step.group : 2), width_);
    return *this;
  }

  EncoderReader& Merge(EncoderOp op, double factor = 0) {
    const uint32_t count = op == EncoderOp::kSum ? 1 : config_.patches_per_row();
    Add(op, width_ * count).number = static_cast<float>(factor);
    return *this;
  }

  // These return the name. A convolution's rows may have several dimensions.
  std::string Matrix(const std::string& name, uint32_t rows, uint32_t cols) {
    const GgufTensor* tensor = file_.FindTensor(name);
    if (tensor == nullptr) {
      Fail(InvalidArgument("tensor {} is missing", Quoted(name)));
    } else if (tensor->rows() * tensor->cols() != uint64_t{rows} * cols ||
               (tensor->cols() != cols && tensor->dims[3] != rows)) {
      Fail(InvalidArgument("tensor {} has {} rows of {} values instead of {} of {}", Quoted(name),
                           tensor->rows(), tensor->cols(), rows, cols));
    }
    return name;
  }
  std::string Vector(const std::string& name, uint32_t size) { return Matrix(name, 1, size); }

 private:
  EncoderStep& Add(EncoderOp op, uint32_t width) {
    EncoderStep& step = config_.steps.emplace_back();
    step.op = op;
    step.in_width = std::exchange(width_, width);
    step.width = width;
    return step;
  }

  EncoderStep::Bounds BoundsOf(const std::string& name) {
    EncoderStep::Bounds bounds;
    for (const auto& [ending, bound] : {std::pair{"_min", &bounds.low}, {"_max", &bounds.high}}) {
      const GgufTensor* tensor = file_.FindTensor(name + ending);
      if (tensor == nullptr) continue;
      Vector(name + ending, 1);
      if (status_.ok()) DequantizeRow(tensor->format, tensor->bytes, {bound, 1});
    }
    return bounds;
  }

  const GgufFile& file_;
  EncoderConfig& config_;
  Status status_;
  uint32_t begin_ = 0;
  uint32_t width_ = 0;
  std::string last_matrix_;
};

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
  in.Merge(EncoderOp::kJoin).Linear("mm.model.fc");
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
  in.Merge(EncoderOp::kSum, 1.0 / config.patches_per_row())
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
    in.From(config.width).Merge(EncoderOp::kJoin).Norm(style.norm, at + "norm", style.eps);
    in.Linear(at + "fc1").Apply(EncoderActivation::kGelu).Linear(at + "fc2");
    config.layers[i].deepstack = in.To(text.d_model);
  }
  in.From(config.width).Norm(style.norm, "v.post_ln", style.eps).Merge(EncoderOp::kJoin);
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
  in.From(config.width).Merge(EncoderOp::kSum, std::sqrt(config.width) / config.patches_per_row());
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
    in.Merge(EncoderOp::kInterleave).Linear("mm.patch_merger");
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

StatusOr<const EncoderFamily*> EncoderFamilyOf(const GgufFile& file, const ModelConfig& text) {
  std::optional<std::string_view> name = file.FindString("clip.vision.projector_type");
  if (!name.has_value()) name = file.FindString("clip.projector_type");
  if (!name.has_value()) return InvalidArgument("is no mmproj file with a vision encoder");
  std::string known;
  for (const EncoderFamily& family : kEncoderFamilies) {
    known += fmt::format("{}{}", known.empty() ? "" : ", ", family.name);
    if (family.name != *name) continue;
    const uint64_t width = file.FindUint("clip.vision.projection_dim").value_or(text.d_model);
    if (std::ranges::count(family.architectures, text.architecture) > 0 && width == text.d_model) {
      return &family;
    }
    return InvalidArgument(
        "this encoder ({}, embeddings of {}) does not belong to the model ({}, embeddings of {}); "
        "use the mmproj file from the model's repository",
        *name, width, text.architecture, text.d_model);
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
