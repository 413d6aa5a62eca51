#include "model/reference/forward.h"

#include <algorithm>
#include <array>
#include <cmath>
#include <limits>
#include <map>
#include <numeric>
#include <optional>
#include <string_view>
#include <utility>
#include <variant>

#include "base/check.h"
#include "kernels/weights/format.h"
#include "model/reference/depth.h"
#include "model/reference/key_index.h"
#include "model/reference/matmul.h"
#include "model/reference/recurrent.h"
#include "model/reference/routing.h"
#include "model/reference/streams.h"

namespace kvasir {
namespace {

using Rows = std::vector<std::vector<double>>;  // [positions][width]

TiledRows Tiled(const Rows& rows) {
  TiledRows out(rows.size(), rows[0].size());
  for (size_t r = 0; r < rows.size(); ++r) out.Set(r, rows[r]);
  return out;
}

// An empty `weight` stands for ones.
void RmsNormInPlace(std::span<double> x, std::span<const float> weight, double eps) {
  double total = 0.0;
  for (const double value : x) total += value * value;
  const double root = std::sqrt(total / static_cast<double>(x.size()) + eps);
  for (size_t c = 0; c < x.size(); ++c) x[c] = x[c] / root * (weight.empty() ? 1.0 : weight[c]);
}

// Rotates the first dimensions of `head`, two for each of `angles`.
void RopeInPlace(std::span<double> head, std::span<const double> angles, double magnitude,
                 RopePairing pairing) {
  const size_t half = angles.size();
  for (size_t i = 0; i < half; ++i) {
    const double cosine = std::cos(angles[i]) * magnitude;
    const double sine = std::sin(angles[i]) * magnitude;
    const bool interleaved = pairing == RopePairing::kInterleaved;
    double& a = head[interleaved ? 2 * i : i];
    double& b = head[interleaved ? 2 * i + 1 : i + half];
    const double old_a = a;
    a = old_a * cosine - b * sine;
    b = old_a * sine + b * cosine;
  }
}

double Capped(double value, double cap) {
  return cap == 0.0 ? value : cap * std::tanh(value / cap);
}

Rows CappedSilu(const Experts& experts, const Rows& gate, Rows up) {
  for (size_t r = 0; r < up.size(); ++r) {
    for (size_t c = 0; c < up[r].size(); ++c) {
      up[r][c] = Capped(gate[r][c], experts.gate_cap) / (1 + std::exp(-gate[r][c])) *
                 Capped(up[r][c], experts.up_cap);
    }
  }
  return up;
}

// Columns [first, first + count) of every `period` columns.
Rows Columns(const Rows& rows, size_t period, size_t first, size_t count) {
  Rows out(rows.size());
  for (size_t r = 0; r < rows.size(); ++r) {
    for (size_t c = 0; c < rows[r].size(); ++c) {
      if (c % period >= first && c % period < first + count) out[r].push_back(rows[r][c]);
    }
  }
  return out;
}

void AppendColumns(Rows& rows, const Rows& more) {
  for (size_t r = 0; r < rows.size(); ++r)
    rows[r].insert(rows[r].end(), more[r].begin(), more[r].end());
}

// Normalizes each run of `width` columns by itself.
void NormalizeRuns(Rows& rows, size_t width, std::span<const float> weight, double eps) {
  for (std::vector<double>& row : rows) {
    for (size_t at = 0; at < row.size(); at += width) {
      RmsNormInPlace(std::span(row).subspan(at, width), weight, eps);
    }
  }
}

void ScaleRows(Rows& rows, double factor) {
  for (std::vector<double>& row : rows) {
    for (double& value : row) value *= factor;
  }
}

void GrowRows(const QueryGrowth& growth, Rows& rows) {
  for (size_t position = 0; position < rows.size(); ++position) {
    const auto at = static_cast<double>(position);
    const double periods = growth.smooth ? std::max((at + 1) / growth.period - 1, 0.0)
                                         : std::floor(at / growth.period);
    const double factor = 1.0 + growth.rate * std::log1p(periods);
    for (double& value : rows[position]) value *= factor;
  }
}

void AddTo(Rows& x, double scale, const Rows& y) {
  for (size_t r = 0; r < x.size(); ++r) {
    for (size_t c = 0; c < x[r].size(); ++c) x[r][c] += scale * y[r][c];
  }
}

}  // namespace

// One computation of a token list: x after each layer, for all positions at once.
class ReferenceModel::Pass {
 public:
  Pass(const ReferenceModel& model, std::span<const TokenId> tokens,
       std::span<const BatchImage> images)
      : model_(model),
        file_(*model.file_),
        config_(model.config_),
        threads_(model.thread_count_),
        tokens_(tokens),
        images_(images) {
    x_ = LookUp(kEmbeddingTensor, tokens);
    if (config_.embedding_norm) NormalizeRuns(x_, config_.d_model, {}, config_.norm_eps);
    ScaleRows(x_, config_.embedding_scale);
    std::vector<TokenId> padded(tokens.begin(), tokens.end());
    for (const BatchImage& image : images) {
      for (uint32_t p = image.begin; p < image.end(); ++p) {
        x_[p].assign(config_.d_model, 0.0);
        padded[p] = TokenId{static_cast<int32_t>(config_.images.padding_token)};
      }
    }
    AddImageRows(0);
    PlaceRows();
    EmbedLayers(padded);
    if (const uint32_t count = config_.Largest<StreamMixer>(&StreamMixer::count); count != 0) {
      streams_.emplace(x_, count, config_.norm_eps);
    }
  }

  // Adds the vector of this number to every row of an image that has one.
  void AddImageRows(size_t number) {
    const size_t width = config_.d_model;
    for (const BatchImage& image : images_) {
      const size_t count = image.values.size() / image.rows / width;
      for (size_t r = 0; r < image.rows && number < count; ++r) {
        for (size_t c = 0; c < width; ++c) {
          x_[image.begin + r][c] += image.values[(r * count + number) * width + c];
        }
      }
    }
  }

  void RunPart(uint32_t layer, const Part& part) {
    layer_ = layer;
    tensors_ = part.Tensors(layer, config_.d_model);
    Rows h = x_;
    if (!part.norm.empty()) Normalize(h, Use(kNormRole).name);
    Rows added =
        std::visit([&](const auto& kind) { return Compute(kind, Tiled(h)); }, part.operation);
    if (added.empty()) return;
    if (!depth_.normed.empty()) return depth_.result.swap(added);
    if (streams_.has_value()) return streams_->Join(added);
    if (!part.post_norm.empty()) {
      NormalizeBy(added, kPostNormRole,
                  part.post_norm_eps == 0.0f ? config_.norm_eps : part.post_norm_eps);
    }
    AddTo(x_, part.scale, added);
    if (!part.sum_scale.empty()) ScaleRows(x_, Vector(Use(kSumScaleRole).name)[0]);
  }

  Rows Logits(std::span<const uint32_t> positions) const {
    Rows rows;
    for (const uint32_t position : positions) rows.push_back(x_[position]);
    if (!config_.output_norm.empty()) Normalize(rows, config_.output_norm);
    const GgufTensor head = RowsOf(config_.head_tensor(), 0, config_.vocab_size);
    Rows logits;
    ReferenceMatMul(head, Tiled(rows), threads_, logits);
    for (std::vector<double>& row : logits) {
      for (double& logit : row) logit = Capped(logit * config_.logit_scale, config_.logit_cap);
    }
    return logits;
  }

 private:
  struct Place {
    std::array<size_t, 3> grid;  // The positions of time, line and column.
    size_t last_of_image;        // The row's own index for text.
  };

  void PlaceRows() {
    size_t next = 0;
    auto image = images_.begin();
    while (places_.size() < x_.size()) {
      if (image == images_.end() || image->begin != places_.size()) {
        places_.push_back({{next, next, next}, places_.size()});
        ++next;
        continue;
      }
      const size_t lines = image->rows / image->columns;
      for (size_t line = 0; line < lines; ++line) {
        for (size_t column = 0; column < image->columns; ++column) {
          places_.push_back({{next, next + line, next + column}, image->end() - size_t{1}});
        }
      }
      next += std::max<size_t>(lines, image->columns);
      ++image;
    }
  }

  size_t TurningPosition(size_t row, size_t pair) const {
    const ImageInput& input = config_.images;
    if (!input.has_grid()) return row;
    const size_t axis = pair % 3;
    const size_t pairs = axis == 1 ? input.line_pairs : input.column_pairs;
    return places_[row].grid[pair < 3 * pairs ? axis : 0];
  }

  size_t LastSeen(const Attention& shape, size_t row) const {
    return config_.images.SeesWhole(shape.window) ? places_[row].last_of_image : row;
  }

  const GgufTensor& Tensor(std::string_view name) const {
    const GgufTensor* tensor = file_.FindTensor(name);
    KV_CHECK(tensor != nullptr);  // ReadModelConfig has seen it.
    return *tensor;
  }

  std::vector<float> Vector(std::string_view name) const {
    const GgufTensor& tensor = Tensor(name);
    std::vector<float> values(tensor.rows() * tensor.cols());
    DequantizeRow(tensor.format, tensor.bytes, values);
    return values;
  }

  void Normalize(Rows& rows, std::string_view weight_name) const {
    const std::vector<float> weight = Vector(weight_name);
    for (std::vector<double>& row : rows) RmsNormInPlace(row, weight, config_.norm_eps);
  }

  const TensorUse& Use(uint32_t role) const {
    const auto found = std::find_if(tensors_.begin(), tensors_.end(),
                                    [role](const TensorUse& use) { return use.role == role; });
    KV_CHECK(found != tensors_.end());
    return *found;
  }

  GgufTensor RowsOf(std::string_view name, uint32_t first_row, uint32_t rows) const {
    GgufTensor part = Tensor(name);
    const size_t row_bytes = part.bytes.size() / part.rows();
    part.bytes = part.bytes.subspan(first_row * row_bytes, rows * row_bytes);
    part.dims[1] = rows;
    part.dims[2] = part.dims[3] = 1;
    return part;
  }

  Rows Times(const TiledRows& x, uint32_t role) const {
    const TensorUse& at = Use(role);
    Rows out;
    ReferenceMatMul(RowsOf(at.name, at.first_row, at.rows), x, threads_, out);
    AddUpdate(at.name, at.first_row, x, out);
    return out;
  }

  // `out` has the outputs of the tensor from `first_row` on, for all positions.
  void AddUpdate(std::string_view tensor, uint32_t first_row, const TiledRows& x, Rows& out) const {
    const auto found = model_.updates_.find(tensor);
    if (found == model_.updates_.end()) return;
    const auto& [values, rank, scale] = found->second;
    const GgufTensor a = {.name = tensor,
                          .dims = {x.cols(), rank, 1, 1},
                          .bytes = std::as_bytes(std::span(values.a))};
    Rows shrunk;
    ReferenceMatMul(a, x, threads_, shrunk);
    for (size_t p = model_.adapter_start_; p < out.size(); ++p) {
      for (size_t o = 0; o < out[p].size(); ++o) {
        const float* const b = &values.b[(first_row + o) * rank];
        out[p][o] += scale * std::inner_product(shrunk[p].begin(), shrunk[p].end(), b, 0.0);
      }
    }
  }

  void AddBias(Rows& rows, uint32_t role) const {
    const std::vector<float> bias = Vector(Use(role).name);
    for (std::vector<double>& row : rows) {
      for (size_t c = 0; c < row.size(); ++c) row[c] += bias[c];
    }
  }

  Rows LookUp(std::string_view name, std::span<const TokenId> tokens) const {
    const GgufTensor& table = Tensor(name);
    const size_t row_bytes = table.bytes.size() / table.rows();
    std::vector<float> row(table.cols());
    Rows rows;
    for (const TokenId token : tokens) {
      DequantizeRow(table.format,
                    table.bytes.subspan(static_cast<size_t>(Index(token)) * row_bytes, row_bytes),
                    row);
      rows.emplace_back(row.begin(), row.end());
    }
    return rows;
  }

  // Normalizes each run of as many columns as the role's vector has.
  void NormalizeBy(Rows& rows, uint32_t role, double eps) const {
    const std::vector<float> weight = Vector(Use(role).name);
    NormalizeRuns(rows, weight.size(), weight, eps);
  }

  void EmbedLayers(std::span<const TokenId> tokens) {
    const uint32_t width = config_.Largest<LayerEmbedding>(&LayerEmbedding::width);
    if (width == 0) return;
    Rows& all = layer_embeddings_;
    ReferenceMatMul(Tensor(LayerEmbedding::kProjectionTensor), Tiled(x_), threads_, all);
    AddUpdate(LayerEmbedding::kProjectionTensor, 0, Tiled(x_), all);
    ScaleRows(all, 1.0 / std::sqrt(config_.d_model));
    NormalizeRuns(all, width, Vector(LayerEmbedding::kNormTensor), config_.norm_eps);
    AddTo(all, std::sqrt(width), LookUp(LayerEmbedding::kTableTensor, tokens));
    ScaleRows(all, std::sqrt(0.5));
  }

  Rows Compute(const LayerEmbedding& shape, const TiledRows& h) const {
    Rows gate = Times(h, LayerEmbedding::kGate);
    for (size_t r = 0; r < gate.size(); ++r) {
      for (size_t c = 0; c < shape.width; ++c) {
        gate[r][c] = ActivationReference(Activation::kGeluTanh, gate[r][c],
                                         layer_embeddings_[r][size_t{layer_} * shape.width + c]);
      }
    }
    return Times(Tiled(gate), LayerEmbedding::kOutput);
  }

  ReferenceStreams::Operands StreamOperands() const {
    const auto times = [this](const Rows& x, uint32_t role) {
      Rows out;
      ReferenceMatMul(Tensor(Use(role).name), Tiled(x), threads_, out);
      return out;
    };
    const auto row = [this](uint32_t role, uint32_t number) {
      const GgufTensor one = RowsOf(Use(role).name, number, 1);
      std::vector<float> values(one.cols());
      DequantizeRow(one.format, one.bytes, values);
      return values;
    };
    return {times, row};
  }

  Rows MixedInput(const DepthMixer& mixer, uint32_t input) const {
    const auto role = [&](DepthMixer::Tensor tensor) { return DepthMixer::role(input, tensor); };
    const auto mix = [&](std::span<const uint32_t> sums, const DepthMixer::Query& query) {
      const std::vector<float> all = Vector(query.tensor);
      return ReferenceMixture(depth_.normed, sums,
                              std::span(all).subspan(query.index * mixer.width, mixer.width));
    };
    Rows h = mix(mixer.sources, mixer.inputs[input].query);
    if (mixer.messages.empty()) return h;
    const Rows message = mix(mixer.messages, mixer.inputs[input].message_query);
    Rows pair = h;
    AppendColumns(pair, message);
    NormalizeRuns(pair, mixer.width, {}, config_.norm_eps);
    const TiledRows low = Tiled(Times(Tiled(pair), role(DepthMixer::kDown)));
    const Rows gain = Times(low, role(DepthMixer::kGain));
    const Rows forget = Times(low, role(DepthMixer::kForget));
    for (size_t r = 0; r < h.size(); ++r) {
      for (size_t c = 0; c < mixer.width; ++c) {
        h[r][c] = (1 - std::tanh(forget[r][c])) * h[r][c] + std::tanh(gain[r][c]) * message[r][c];
      }
    }
    return h;
  }

  // These four kinds have no result.
  Rows Compute(const DepthMixer& mixer, const TiledRows& /*h*/) {
    Rows sum = mixer.is_first() ? x_ : ReferenceBlend(depth_.result, Vector(mixer.intake));
    if (mixer.is_first()) {
      Normalize(sum, mixer.intake);
    } else if (!mixer.begins_sum) {
      AddTo(sum, 1.0, depth_.sum);
    }
    depth_.normed.resize(mixer.sum_count());
    depth_.normed.back() = depth_.sum = sum;
    NormalizeRuns(depth_.normed.back(), mixer.width, {}, DepthMixer::kSumEps);
    for (uint32_t i = 0; i < mixer.input_count(); ++i) {
      depth_.inputs[i] = mixer.is_first() ? sum : MixedInput(mixer, i);
      if (i > 0) Normalize(depth_.inputs[i], mixer.inputs[i].norm);
    }
    x_ = depth_.inputs[0];
    return {};
  }

  Rows Compute(const StreamMixer& mixer, const TiledRows& /*h*/) {
    x_ = streams_.value().Mix(mixer, StreamOperands());
    return {};
  }

  Rows Compute(const NgramTable& table, const TiledRows& /*h*/) {
    streams_.value().Add(table, tokens_, StreamOperands());
    return {};
  }

  Rows Compute(const KeyIndex& index, const TiledRows& h) {
    Attention shape = *config_.layers[layer_].Find<Attention>();
    shape.head_dim = index.dim;
    Rows q = Times(h, KeyIndex::kQ);
    Rows k = ReferenceGroupMeans(Times(h, KeyIndex::kK));
    NormalizeBy(q, KeyIndex::kQNorm, config_.norm_eps);
    NormalizeBy(k, KeyIndex::kKNorm, config_.norm_eps);
    Rotate(shape, q);
    Rotate(shape, k);
    left_out_ = ReferenceLeftOut(q, k, shape.chosen_groups);
    return {};
  }

  // RoPE on all heads of q or k.
  void Rotate(const Attention& shape, Rows& rows) const {
    const std::vector<double> frequencies = shape.rope.Frequencies();
    ForEachOnThreads(rows.size(), threads_, [&](size_t position) {
      std::vector<double> angles = frequencies;
      for (size_t i = 0; i < angles.size(); ++i) {
        angles[i] *= static_cast<double>(TurningPosition(position, i));
      }
      for (size_t at = 0; at < rows[position].size(); at += shape.head_dim) {
        RopeInPlace(std::span(rows[position]).subspan(at + shape.rope_begin()), angles,
                    shape.rope.magnitude, shape.rope.pairing);
      }
    });
  }

  // K or V of relative attention.
  Rows Blended(const Attention& shape, const TiledRows& h, bool is_k) const {
    const TiledRows input = shape.relative.own_inputs ? Tiled(depth_.inputs[is_k ? 1 : 2]) : h;
    const uint32_t tap_matrix = is_k ? Attention::kKTapMatrix : Attention::kVTapMatrix;
    const Rows rows = ReferenceBlend(Times(input, is_k ? Attention::kK : Attention::kV),
                                     Vector(Use(is_k ? Attention::kKTaps : Attention::kVTaps).name),
                                     shape.relative.token_taps ? Times(input, tap_matrix) : Rows());
    return is_k ? ReferenceClip(rows, {}, shape.head_dim, shape.relative.qk_limit) : rows;
  }

  void PrepareRelative(const Attention& shape, const TiledRows& h, Rows& q) {
    q = ReferenceClip(q, Vector(Use(Attention::kQScale).name), shape.head_dim,
                      shape.relative.qk_limit);
    relative_ = {ReferenceClip(Times(h, Attention::kR), Vector(Use(Attention::kRScale).name),
                               shape.relative.dim, shape.relative.r_limit),
                 Times(h, Attention::kSinkMatrix), Vector(Use(Attention::kProfiles).name)};
    GrowRows(shape.query_growth, relative_.factors);
  }

  double BiasAt(const RelativeShape& shape, size_t position, size_t head, size_t distance) const {
    double bias = 0.0;
    for (size_t j = 0; distance < shape.extent && j < shape.dim; ++j) {
      bias += relative_.factors[position][head * shape.dim + j] *
              relative_.profiles[distance * shape.dim + j];
    }
    return bias;
  }

  // K and V of this layer, or those that it shares.
  std::pair<Rows, Rows> KeysAndValues(const Attention& shape, const TiledRows& h) {
    if (shape.kv_layer.has_value()) return shared_kv_.at(*shape.kv_layer);
    Rows k = shape.is_relative() ? Blended(shape, h, /*is_k=*/true) : Times(h, Attention::kK);
    Rows v = shape.is_relative() ? Blended(shape, h, /*is_k=*/false)
             : shape.v_from_k    ? k
                                 : Times(h, Attention::kV);
    if (shape.qkv_bias) {
      AddBias(k, Attention::kKBias);
      AddBias(v, Attention::kVBias);
    }
    if (shape.qk_norm) NormalizeBy(k, Attention::kKNorm, config_.norm_eps);
    if (shape.v_norm) NormalizeRuns(v, shape.head_dim, {}, config_.norm_eps);
    Rotate(shape, k);
    if (config_.Largest<Attention>(
            [&](const Attention& other) { return other.kv_layer == layer_; })) {
      shared_kv_[layer_] = {k, v};
    }
    return {std::move(k), std::move(v)};
  }

  Rows Compute(const Attention& shape, const TiledRows& h) {
    if (shape.is_latent()) return ComputeLatent(shape, h);
    const size_t dim = shape.head_dim;
    Rows q = Times(h, Attention::kQ);
    Rows gate;
    if (shape.gate == AttentionGate::kInQueries) {
      gate = Columns(q, 2 * dim, dim, dim);
      q = Columns(q, 2 * dim, 0, dim);
    } else if (shape.gate != AttentionGate::kNone) {
      gate = Times(h, Attention::kGate);
    }
    const size_t gated = shape.gate == AttentionGate::kOneForEachHead ? dim : 1;
    if (shape.qkv_bias) AddBias(q, Attention::kQBias);
    if (shape.qk_norm) NormalizeBy(q, Attention::kQNorm, config_.norm_eps);
    if (shape.is_relative()) PrepareRelative(shape, h, q);
    const auto [k, v] = KeysAndValues(shape, h);
    Rows mixed = Mix(shape, std::move(q), k, v);
    for (size_t r = 0; r < gate.size(); ++r) {
      for (size_t c = 0; c < mixed[r].size(); ++c)
        mixed[r][c] /= 1.0 + std::exp(-gate[r][c / gated]);
    }
    Rows result = Times(Tiled(mixed), Attention::kOutput);
    if (shape.output_bias) AddBias(result, Attention::kOutputBias);
    return result;
  }

  // `x` times one head's share of the rows of a matrix.
  Rows TimesHead(const Attention& shape, const Rows& x, uint32_t role, size_t head) const {
    GgufTensor part = Tensor(Use(role).name);
    const size_t bytes = part.bytes.size() / shape.head_count;
    part.bytes = part.bytes.subspan(head * bytes, bytes);
    part.dims[1] = Use(role).rows / shape.head_count;
    part.dims[2] = part.dims[3] = 1;
    Rows out;
    ReferenceMatMul(part, Tiled(x), threads_, out);
    return out;
  }

  Rows ComputeLatent(const Attention& shape, const TiledRows& h) const {
    const LatentShape& latent = shape.latent;
    const Rows down = Times(h, Attention::kKvDown);
    Rows k = Columns(down, shape.head_dim, 0, latent.kv_rank);
    NormalizeBy(k, Attention::kKvDownNorm, LatentShape::kNormEps);
    AppendColumns(k, Columns(down, shape.head_dim, latent.kv_rank, shape.rope.dim));
    Rotate(shape, k);
    Rows heads = Times(h, latent.q_rank == 0 ? Attention::kQ : Attention::kQDown);
    if (latent.q_rank != 0) {
      NormalizeBy(heads, Attention::kQDownNorm, LatentShape::kNormEps);
      heads = Times(Tiled(heads), Attention::kQUp);
    }
    Rows q(x_.size());
    const size_t width = heads[0].size();
    for (size_t head = 0; head < shape.head_count; ++head) {
      const size_t at = head * (latent.key_dim + shape.rope.dim);
      AppendColumns(
          q, TimesHead(shape, Columns(heads, width, at, latent.key_dim), Attention::kKUp, head));
      AppendColumns(q, Columns(heads, width, at + latent.key_dim, shape.rope.dim));
    }
    // The whole keys serve as values here, and the sums of their last channels go unused.
    const Rows mixed = Mix(shape, std::move(q), k, k);
    Rows results(x_.size());
    for (size_t head = 0; head < shape.head_count; ++head) {
      const Rows sums = Columns(mixed, shape.q_width(), head * shape.head_dim, latent.kv_rank);
      AppendColumns(results, TimesHead(shape, sums, Attention::kVUp, head));
    }
    return Times(Tiled(results), Attention::kOutput);
  }

  // The weighted sums of all heads. `q` is before RoPE, and `k` after it.
  Rows Mix(const Attention& shape, Rows q, const Rows& k, const Rows& v) const {
    Rotate(shape, q);
    GrowRows(shape.query_growth, q);
    Rows mixed(x_.size(), std::vector<double>(shape.q_width()));
    for (uint32_t kv_head = 0; kv_head < shape.kv_head_count; ++kv_head) {
      MixKvHead(shape, kv_head, q, k, v, mixed);
    }
    return mixed;
  }

  // Attention of all query heads that share `kv_head`. K and V are rounded to float32 here: K as
  // [positions][head_dim], V transposed, so that both products are the one tile.
  void MixKvHead(const Attention& shape, uint32_t kv_head, const Rows& q, const Rows& k,
                 const Rows& v, Rows& mixed) const {
    const size_t count = x_.size();
    const size_t dim = shape.head_dim;
    const size_t from = kv_head * dim;
    std::vector<double> keys(count * dim);
    std::vector<double> values(dim * count);
    for (size_t p = 0; p < count; ++p) {
      for (size_t c = 0; c < dim; ++c) {
        keys[p * dim + c] = static_cast<float>(k[p][from + c]);
        values[c * count + p] = static_cast<float>(v[p][from + c]);
      }
    }
    const size_t tiles = (count + kReferenceLanes - 1) / kReferenceLanes;
    ForEachOnThreads(tiles * shape.group(), threads_, [&](size_t unit) {
      const size_t head = kv_head * shape.group() + unit / tiles;
      MixTile(shape, unit % tiles, head, q, keys, values, mixed);
    });
  }

  // Eight consecutive query positions of one head against all positions that any of them sees.
  void MixTile(const Attention& shape, size_t tile, size_t head, const Rows& q,
               const std::vector<double>& keys, const std::vector<double>& values,
               Rows& mixed) const {
    const size_t count = x_.size();
    const size_t dim = shape.head_dim;
    const size_t first = tile * kReferenceLanes;
    const size_t lanes = std::min(kReferenceLanes, count - first);
    const uint32_t window = shape.window;
    const size_t begin = window == 0 || first + 1 < window ? 0 : first + 1 - window;
    const size_t seen = LastSeen(shape, first + lanes - 1) + 1 - begin;
    TiledRows queries(lanes, dim);
    for (size_t r = 0; r < lanes; ++r) {
      queries.Set(r, std::span(q[first + r]).subspan(head * dim, dim));
    }
    std::vector<double> scores(seen * kReferenceLanes);
    ReferenceTile(keys.data() + begin * dim, dim, seen, queries.tile(0), dim, scores.data());
    const double sink = shape.sinks ? double{Vector(Use(Attention::kSinks).name)[head]}
                                    : -std::numeric_limits<double>::infinity();
    for (size_t r = 0; r < lanes; ++r) {
      const size_t position = first + r;
      for (size_t other = begin; shape.is_relative() && other <= position; ++other) {
        scores[(other - begin) * kReferenceLanes + r] +=
            BiasAt(shape.relative, position, head, position - other) / shape.scale;
      }
      SoftmaxLane(shape, position, begin, r,
                  shape.is_relative() ? relative_.sinks[position][head] : sink, scores);
    }
    std::vector<double> sums(dim * kReferenceLanes);
    ReferenceTile(values.data() + begin, count, dim, scores.data(), seen, sums.data());
    for (size_t r = 0; r < lanes; ++r) {
      for (size_t c = 0; c < dim; ++c) {
        mixed[first + r][head * dim + c] = sums[c * kReferenceLanes + r];
      }
    }
  }

  // Scores of one query, lane `lane` of [seen][8], to probabilities; what it does not see to 0.
  // Score i belongs to position begin + i.
  void SoftmaxLane(const Attention& shape, size_t position, size_t begin, size_t lane, double sink,
                   std::vector<double>& scores) const {
    const size_t seen = scores.size() / kReferenceLanes;
    double max = sink;
    for (size_t i = 0; i < seen; ++i) {
      double& score = scores[i * kReferenceLanes + lane];
      const size_t other = begin + i;
      const bool visible = other <= LastSeen(shape, position) &&
                           (shape.window == 0 || position < other + shape.window) &&
                           (shape.chosen_groups == 0 || !left_out_[position][other / kGroupTokens]);
      score = visible ? Capped(score * shape.scale, shape.cap)
                      : -std::numeric_limits<double>::infinity();
      max = std::max(max, score);
    }
    double sum = std::exp(sink - max);
    for (size_t i = 0; i < seen; ++i) {
      double& score = scores[i * kReferenceLanes + lane];
      score = std::exp(score - max);
      sum += score;
    }
    for (size_t i = 0; i < seen; ++i) scores[i * kReferenceLanes + lane] /= sum;
  }

  // Without a gate, `gate` is not read.
  Rows Activated(Activation activation, const Rows& gate, Rows up) const {
    ForEachOnThreads(up.size(), threads_, [&](size_t r) {
      for (size_t c = 0; c < up[r].size(); ++c) {
        up[r][c] = ActivationReference(activation, HasGate(activation) ? gate[r][c] : 0, up[r][c]);
      }
    });
    return up;
  }

  Rows Compute(const FeedForward& network, const TiledRows& h) const {
    const Rows gate = HasGate(network.activation) ? Times(h, FeedForward::kGate) : Rows();
    return Times(Tiled(Activated(network.activation, gate, Times(h, FeedForward::kUp))),
                 FeedForward::kDown);
  }

  Rows ComputeExpert(const Experts& experts, uint32_t expert, const TiledRows& h) const {
    const auto times = [&](const TiledRows& x, const Experts::Slice& slice, uint32_t bias_role) {
      Rows out;
      ReferenceMatMul(RowsOf(Use(slice.role).name, slice.first_row, slice.rows), x, threads_, out);
      if (experts.gate_up_scales && slice.role == Experts::kGateUp) {
        ScaleRows(out, Vector(Use(Experts::kGateUpScales).name)[expert]);
      }
      if (!experts.biases || expert == experts.shared_expert()) return out;
      std::vector<float> bias(slice.rows);
      DequantizeRow(WeightFormat::kF32, RowsOf(Use(bias_role).name, expert, 1).bytes, bias);
      AddTo(out, 1.0, Rows(out.size(), {bias.begin(), bias.end()}));
      return out;
    };
    const Experts::Matrices at = experts.MatricesOf(expert, config_.d_model);
    const Rows gate = HasGate(experts.activation) ? times(h, at.gate, Experts::kGateBias) : Rows();
    const Rows up = times(h, at.up, Experts::kUpBias);
    const Rows activated = experts.gate_cap == 0.0 ? Activated(experts.activation, gate, up)
                                                   : CappedSilu(experts, gate, up);
    return times(Tiled(activated), at.down, Experts::kDownBias);
  }

  Rows NormedStream(uint32_t norm_role) const {
    Rows rows = x_;
    if (!streams_.has_value()) Normalize(rows, Use(norm_role).name);
    return rows;
  }

  // [positions][experts] 0 for the experts that a position does not use.
  Rows ExpertWeights(const Experts& experts) const {
    Rows input = NormedStream(experts.beside_dense ? uint32_t{Experts::kRouterNorm} : kNormRole);
    if (experts.beside_dense) ScaleRows(input, 1.0 / std::sqrt(config_.d_model));
    Rows weights = Times(Tiled(input), Experts::kRouter);
    if (experts.biases) AddBias(weights, Experts::kRouterBias);
    std::vector<float> bias(experts.routing.count, 0.0f);
    std::vector<float> scales(experts.routing.count, 1.0f);
    if (experts.choice_bias) bias = Vector(Use(Experts::kChoiceBias).name);
    if (experts.scales_results()) scales = Vector(Use(Experts::kExpertScales).name);
    for (std::vector<double>& row : weights) {
      row = ReferenceRouting(experts.routing, row, bias);
      for (size_t e = 0; e < row.size(); ++e) row[e] *= scales[e];
    }
    return weights;
  }

  Rows Compute(const Experts& experts, const TiledRows& h) const {
    const Rows weights = ExpertWeights(experts);
    const Rows input =
        NormedStream(experts.beside_dense ? uint32_t{Experts::kRoutedNorm} : kNormRole);
    Rows sum(x_.size(), std::vector<double>(config_.d_model));
    for (uint32_t expert = 0; expert < experts.routing.count; ++expert) {
      Rows own;
      for (size_t r = 0; r < sum.size(); ++r) {
        if (weights[r][expert] != 0.0) own.push_back(input[r]);
      }
      if (own.empty()) continue;
      own = ComputeExpert(experts, expert, Tiled(own));
      for (size_t r = 0, i = 0; r < sum.size(); ++r) {
        if (weights[r][expert] == 0.0) continue;
        for (size_t c = 0; c < sum[r].size(); ++c) sum[r][c] += weights[r][expert] * own[i][c];
        ++i;
      }
    }
    if (experts.shared_width == 0) return sum;
    Rows shared = ComputeExpert(experts, experts.shared_expert(), h);
    if (experts.shared_gate) {
      const Rows gate = Times(h, Experts::kSharedWeight);
      for (size_t r = 0; r < shared.size(); ++r) {
        for (double& value : shared[r]) value /= 1.0 + std::exp(-gate[r][0]);
      }
    }
    if (experts.beside_dense) {
      Normalize(sum, Use(Experts::kRoutedPostNorm).name);
      Normalize(shared, Use(Experts::kDensePostNorm).name);
    }
    AddTo(sum, 1.0, shared);
    return sum;
  }

  template <Recurrent Kind>
  Rows Compute(const Kind& kind, const TiledRows& h) const {
    const RecurrentOperands operands = {[&](uint32_t role) { return Times(h, role); },
                                        [&](uint32_t role) { return Vector(Use(role).name); },
                                        config_.norm_eps};
    return Times(Tiled(ReferenceRecurrence(kind, operands)), Kind::kOutput);
  }

  const ReferenceModel& model_;
  const GgufFile& file_;
  const ModelConfig& config_;
  const int threads_;
  const std::span<const TokenId> tokens_;
  const std::span<const BatchImage> images_;
  std::optional<ReferenceStreams> streams_;  // With these, x_ is only their latest mixture.
  std::vector<std::vector<bool>> left_out_;  // By the latest KeyIndex.
  std::vector<Place> places_;                // [tokens]
  Rows x_;                                   // [tokens][d_model], the residual stream.
  std::vector<TensorUse> tensors_;           // Those of the part that is being computed.
  uint32_t layer_ = 0;                       // Its layer.
  Rows layer_embeddings_;                    // [tokens][layers * width]
  std::map<uint32_t, std::pair<Rows, Rows>> shared_kv_;  // K and V of layers that others read.
  struct {
    Rows result;               // The previous part's output.
    Rows sum;                  // The newest one.
    std::vector<Rows> normed;  // All sums; empty without a DepthMixer.
    std::array<Rows, DepthMixer::kMaxInputs> inputs;
  } depth_;
  struct {
    Rows factors;
    Rows sinks;
    std::vector<float> profiles;
  } relative_;  // The bias and sinks of the current attention layer.
};

ReferenceModel::ReferenceModel(const GgufFile& file, ModelConfig config, int thread_count)
    : file_(&file), config_(std::move(config)), thread_count_(thread_count) {
  KV_CHECK_GE(thread_count, 1);
}

Status ReferenceModel::SetAdapter(const AdapterSource& source, double scale, uint32_t start) {
  updates_.clear();
  adapter_start_ = start;
  for (const auto& [tensor, update] : source.updates) {
    KV_ASSIGN_OR_RETURN(AdapterSource::Values values, update.read());
    updates_[tensor] = {std::move(values), update.rank, scale * update.scale};
  }
  return OkStatus();
}

StatusOr<std::vector<std::vector<double>>> ReferenceModel::Logits(
    std::span<const TokenId> tokens, std::span<const uint32_t> positions,
    std::span<const BatchImage> images) const {
  if (tokens.empty()) return InvalidArgument("no tokens to compute");
  if (tokens.size() > config_.context_length) {
    return InvalidArgument("{} tokens are more than the context of {}", tokens.size(),
                           config_.context_length);
  }
  for (const TokenId token : tokens) {
    if (Index(token) < 0 || static_cast<uint32_t>(Index(token)) >= config_.vocab_size) {
      return InvalidArgument("token {} is outside the vocabulary of {}", Index(token),
                             config_.vocab_size);
    }
  }
  for (const uint32_t position : positions) {
    if (position >= tokens.size()) {
      return InvalidArgument("position {} is outside the {} tokens", position, tokens.size());
    }
  }
  if (positions.empty()) return std::vector<std::vector<double>>();
  // Only a row of an image can see what comes after it.
  const uint32_t end = *std::max_element(positions.begin(), positions.end()) + 1;
  Pass pass(*this, tokens.first(images.empty() ? end : std::max(end, images.back().end())), images);
  for (uint32_t layer = 0; layer < config_.layer_count(); ++layer) {
    for (const Part& part : config_.layers[layer].parts) pass.RunPart(layer, part);
    pass.AddImageRows(layer + 1);
  }
  return pass.Logits(positions);
}

}  // namespace kvasir
