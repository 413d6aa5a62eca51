#include "model/weights.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <map>
#include <random>
#include <set>
#include <string_view>
#include <utility>
#include <variant>

#include "base/check.h"
#include "model/panel_placement.h"

namespace kvasir {
namespace {

WeightsLoadOptions OptionsWith(LowBits low_bits, LayerRange layers = {}) {
  WeightsLoadOptions options;
  options.layers = layers;
  options.low_bits = low_bits;
  return options;
}

}  // namespace

// One Load: first lays out the buffer, then moves the tensors from the file into it.
class WeightsLoader {
 public:
  WeightsLoader(const GgufFile& file, const ModelConfig& config, const WeightsLoadOptions& options)
      : file_(file), config_(config), options_(options) {
    weights_.layers_ = {options.layers.begin, std::min(options.layers.end, config.layer_count())};
    LayOut();
    experts_begin_ = resident_end_;
    LayOut();
  }

  Weights Outline() { return std::move(weights_); }

  // The place of each tensor, and a packed panel of fixed noise for each format. So a change of the
  // kernels' layout shows without a version number.
  std::string DescribeLayout() const {
    std::string text;
    std::set<std::pair<WeightFormat, CodeBook>> probed;
    std::minstd_rand noise;
    for (const auto& [tensor, target] : targets_) {
      const WeightFormat format = tensor->format;
      const auto cols = static_cast<uint32_t>(tensor->cols());
      text += fmt::format("{} {} {} {} {}\n", tensor->name, TraitsOf(format).name, cols,
                          static_cast<int>(target.kind), target.offset);
      const PackedMatrix shape = ShapeOf(*tensor);
      if (target.kind == Kind::kVector || !probed.emplace(format, shape.book).second) continue;
      std::vector<std::byte> rows(kPanelRows * FileRowBytes(format, cols));
      for (std::byte& byte : rows) byte = static_cast<std::byte>(noise());
      std::vector<CacheLine> lines(PackedPanelBytes(shape) / sizeof(CacheLine) + 1);
      const auto panel = std::as_writable_bytes(std::span(lines)).first(PackedPanelBytes(shape));
      PackPanels(shape, rows, panel);
      text.append(reinterpret_cast<const char*>(panel.data()), panel.size());
    }
    return text;
  }

  StatusOr<Digest> Repack(WorkerTeam& team, const Weights::Sink& sink) {
    sink_ = sink;
    return MoveLeaves(team);
  }

  StatusOr<HugeBuffer> Allocate(size_t bytes, WorkerTeam& team) {
    KV_ASSIGN_OR_RETURN(HugeBuffer buffer, HugeBuffer::Allocate(bytes));
    if (team.nodes().empty()) return buffer;
    resident_ = buffer.data();
    if (bytes == weights_.packed_bytes_) weights_.bytes_ = buffer.bytes();
    LayOut();
    PanelPlacement placement(buffer.bytes(), team);
    for (const BoundPart& part : weights_.Bind(config_)) AddMatrices(part, placement);
    for (const PackedMatrix& matrix :
         {weights_.head_, weights_.token_embedding_, weights_.layer_embedding_.projection,
          weights_.layer_embedding_.table}) {
      placement.Add(matrix);
    }
    placement.Apply();
    return buffer;
  }

  StatusOr<Weights> Load(WorkerTeam& team) {
    std::optional<RepackedWeights> repacked;
    if (options_.repacked) {
      KV_ASSIGN_OR_RETURN(repacked, options_.repacked(config_, team));
    }
    if (repacked.has_value()) {
      KV_CHECK_EQ(repacked->bytes.size(), weights_.packed_bytes_);
      weights_.owner_ = repacked->owner;
      weights_.paging_ = repacked->paging;
      weights_.check_intact_ = repacked->check_intact;
      weights_.digest_ = repacked->digest;
    } else {
      KV_ASSIGN_OR_RETURN(weights_.buffer_, Allocate(weights_.packed_bytes_, team));
    }
    weights_.bytes_ = repacked ? repacked->bytes : weights_.buffer_.bytes();
    resident_ = repacked ? repacked->resident.data() : weights_.buffer_.data();
    LayOut();  // Addresses exist only now.
    if (!repacked.has_value()) {
      KV_ASSIGN_OR_RETURN(weights_.digest_, MoveLeaves(team));
    }
    if (options_.check_source) KV_RETURN_IF_ERROR(options_.check_source());
    return std::move(weights_);
  }

 private:
  enum class Kind : uint8_t { kVector, kMatrix, kExperts };
  struct Target {
    size_t offset;  // In the buffer.
    Kind kind;
  };
  struct alignas(64) CacheLine {
    std::byte bytes[64];
  };

  const GgufTensor& Tensor(std::string_view name) const {
    const GgufTensor* tensor = file_.FindTensor(name);
    KV_CHECK(tensor != nullptr);  // ReadModelConfig has looked.
    return *tensor;
  }

  const std::byte* Place(const GgufTensor& tensor, size_t bytes, Kind kind) {
    if (!places_) return nullptr;
    size_t& end = kind == Kind::kExperts ? weights_.packed_bytes_ : resident_end_;
    const std::byte* base = kind == Kind::kExperts ? weights_.bytes_.data() : resident_;
    const size_t padded = (bytes + 63) / 64 * 64;
    const auto [target, is_new] = targets_.try_emplace(&tensor, Target{end, kind});
    if (is_new) end += padded;  // Repeated layers share their tensors.
    if (is_new || kind != Kind::kVector) visited_bytes_ += padded;
    return base == nullptr ? nullptr : base + target->second.offset;
  }

  std::span<const float> Vector(std::string_view name) {
    const GgufTensor& tensor = Tensor(name);
    const size_t count = tensor.rows() * tensor.cols();
    const std::byte* at = Place(tensor, count * sizeof(float), Kind::kVector);
    return {reinterpret_cast<const float*>(at), at == nullptr ? 0 : count};
  }

  PackedMatrix ShapeOf(const GgufTensor& tensor) const {
    const bool is_compact = options_.low_bits == LowBits::kCompact;
    return {tensor.format, static_cast<uint32_t>(tensor.rows()),
            static_cast<uint32_t>(tensor.cols()), nullptr,
            is_compact ? CodeBookOf(tensor.format, tensor.narrow) : CodeBook::kNone};
  }

  PackedMatrix Matrix(std::string_view name, Kind kind = Kind::kMatrix) {
    const GgufTensor& tensor = Tensor(name);
    PackedMatrix matrix = ShapeOf(tensor);
    matrix.bytes = Place(tensor, PackedBytes(matrix), kind);
    return matrix;
  }

  PartWeights LayOutPart(uint32_t layer, const Part& part) {
    PartWeights placed;
    PackedMatrix whole;  // The pieces of a fused matrix follow one another.
    for (const TensorUse& use : part.Tensors(layer, config_.d_model)) {
      if (use.is_table) {
        table_ = &Tensor(use.name);
        weights_.table_ = DiskTable(*table_, options_.table);
        continue;
      }
      if (use.is_vector()) {
        placed.vectors[use.role] = Vector(use.name);
        continue;
      }
      const Kind kind = use.read_share < 1.0 ? Kind::kExperts : Kind::kMatrix;
      if (use.first_row == 0) whole = Matrix(use.name, kind);
      if (kind == Kind::kExperts && places_)
        weights_.expert_bytes_[use.read_share] += kvasir::PackedBytes(whole);
      KV_CHECK_EQ(use.first_row % kPanelRows, 0u);  // Widths are multiples of 16.
      PackedMatrix& piece = placed.matrices[use.role] = whole;
      piece.rows = use.rows;
      if (piece.bytes != nullptr) {
        piece.bytes += use.first_row / kPanelRows * PackedPanelBytes(piece);
      }
    }
    return placed;
  }

  void LayOut() {
    targets_.clear();
    visited_bytes_ = 0;
    resident_end_ = 0;
    weights_.packed_bytes_ = experts_begin_;
    weights_.parts_.clear();
    weights_.expert_bytes_.clear();
    places_ = weights_.layers_.has_head();
    const bool embeds_layers = config_.Largest<LayerEmbedding>(&LayerEmbedding::width) != 0;
    if (embeds_layers) {
      weights_.layer_embedding_.projection = Matrix(LayerEmbedding::kProjectionTensor);
      weights_.layer_embedding_.norm = Vector(LayerEmbedding::kNormTensor);
    }
    for (uint32_t i = 0; i < config_.layer_count(); ++i) {
      places_ = weights_.layers_.contains(i);
      for (const Part& part : config_.layers[i].parts) {
        weights_.parts_.push_back(LayOutPart(i, part));
      }
    }
    places_ = weights_.layers_.has_head();
    if (!config_.output_norm.empty()) weights_.output_norm_ = Vector(config_.output_norm);
    weights_.head_ = Matrix(config_.head_tensor());
    weights_.head_.rows -= config_.padding_rows;
    weights_.step_bytes_ = visited_bytes_;
    weights_.stored_expert_bytes_ = weights_.packed_bytes_ - experts_begin_;
    weights_.token_embedding_ = config_.tied_head ? weights_.head_ : Matrix(kEmbeddingTensor);
    if (embeds_layers) weights_.layer_embedding_.table = Matrix(LayerEmbedding::kTableTensor);
  }

  void AddMatrices(const BoundPart& part, PanelPlacement& placement) const {
    for (const PackedMatrix& matrix : part.weights.matrices) placement.Add(matrix);
    if (const auto* mixer = std::get_if<StreamMixer>(&part.part.operation)) {
      // A node computes its columns of x from the gates of every stream.
      const PackedMatrix& up = part.matrix(mixer->role(StreamMixer::kUp));
      for (uint32_t first = 0; first < up.rows; first += config_.d_model) {
        placement.Add(MatrixRows(up, first, config_.d_model));
      }
    }
    const auto* experts = std::get_if<Experts>(&part.part.operation);
    if (experts == nullptr) return;
    // All nodes share the work of each expert, so these tensors are divided anew.
    for (uint32_t expert = 0; expert < experts->routing.count; ++expert) {
      const Experts::Matrices own = experts->MatricesOf(expert, config_.d_model);
      for (const auto& [role, first_row, rows] : {own.gate, own.up, own.down}) {
        const PackedMatrix& all = part.matrix(role);
        if (all.bytes != nullptr) placement.Add(MatrixRows(all, first_row, rows));
      }
    }
  }

  // Workers take the digest's leaves in the order of the file, so that the disk is read from front to back.
  // A leaf is hashed, repacked and released before its worker takes the next one.
  StatusOr<Digest> MoveLeaves(WorkerTeam& team) {
    ModelDigester digester(file_);
    const uint32_t count = digester.leaf_count();
    std::atomic<uint64_t> moved_bytes{0};
    std::vector<std::atomic<size_t>> moved_by_tensor(file_.tensors().size());
    team.Run([&](int worker) {
      std::vector<CacheLine> staging;
      std::vector<std::byte> converted;
      team.For(count, 1, [&](uint32_t leaf, uint32_t) {
        if (sink_failed_.load()) return;
        const GgufTensor& tensor = digester.tensor_of(leaf);
        // The table may be too large to be converted as a whole.
        const bool is_table = &tensor == table_;
        const bool is_read = !options_.known_digest.has_value() || targets_.contains(&tensor);
        if (options_.prepare && is_read && !is_table) options_.prepare(tensor);
        if (!options_.known_digest.has_value()) {
          const std::span<const std::byte> bytes = digester.blocks(leaf);
          digester.HashLeaf(leaf, is_table ? weights_.table_.ReadPart(bytes, converted) : bytes);
        }
        const std::span<const std::byte> read = Move(tensor, digester.leaf(leaf), staging);
        if (options_.release) options_.release(read);
        const size_t own = moved_by_tensor[&tensor - file_.tensors().data()] +=
            digester.leaf(leaf).size();
        if (options_.finish && own == tensor.bytes.size()) options_.finish(tensor);
        const auto moved = static_cast<double>(moved_bytes += digester.leaf(leaf).size());
        if (worker == 0 && options_.progress) {
          options_.progress(moved / static_cast<double>(file_.tensor_bytes()));
        }
      });
    });
    KV_RETURN_IF_ERROR(sink_error_);
    if (options_.progress) options_.progress(1.0);
    if (options_.known_digest.has_value()) return *options_.known_digest;
    const Digest digest = digester.Root();
    if (options_.keep_digest) options_.keep_digest(digest);
    return digest;
  }

  // Lets `write` fill a range of the repacked bytes: in the buffer, or in `staging` for the sink.
  template <typename Write>
  void Produce(size_t offset, size_t size, std::vector<CacheLine>& staging, Write write) {
    if (!sink_) return write(weights_.buffer_.bytes().subspan(offset, size));
    staging.resize(std::max(staging.size(), size / sizeof(CacheLine) + 1));
    const std::span<std::byte> bytes = std::as_writable_bytes(std::span(staging)).first(size);
    write(bytes);
    const Status status = sink_(offset, bytes);
    if (!status.ok() && !sink_failed_.exchange(true)) sink_error_ = status;
  }

  // Repacks the panels that begin in `leaf`. Returns the leaf together with the rest of its last panel.
  std::span<const std::byte> Move(const GgufTensor& tensor, std::span<const std::byte> leaf,
                                  std::vector<CacheLine>& staging) {
    const auto found = targets_.find(&tensor);
    if (found == targets_.end()) return leaf;  // The tensor is unused, or stays on the disk.
    const size_t target = found->second.offset;
    const auto offset = static_cast<size_t>(leaf.data() - tensor.bytes.data());
    if (found->second.kind == Kind::kVector) {
      // Quantized vectors are shorter than a leaf, so no block is cut.
      const auto& traits = TraitsOf(tensor.format);
      const size_t first = offset / traits.block_bytes * traits.block_values;
      const size_t count = leaf.size() / traits.block_bytes * traits.block_values;
      Produce(target + first * sizeof(float), count * sizeof(float), staging,
              [&](std::span<std::byte> out) {
                DequantizeRow(tensor.format, leaf, {reinterpret_cast<float*>(out.data()), count});
              });
      return leaf;
    }
    const uint32_t rows = static_cast<uint32_t>(tensor.rows());
    const uint32_t cols = static_cast<uint32_t>(tensor.cols());
    const size_t file_panel_bytes = kPanelRows * FileRowBytes(tensor.format, cols);
    const auto panels_before = [&](size_t byte) {
      return static_cast<uint32_t>((byte + file_panel_bytes - 1) / file_panel_bytes);
    };
    const uint32_t begin = panels_before(offset);
    const uint32_t end = panels_before(offset + leaf.size());
    if (begin == end) return leaf;
    const PackedMatrix shape = ShapeOf(tensor);
    const size_t panel_bytes = PackedPanelBytes(shape);
    const uint32_t own_rows = std::min(rows, end * kPanelRows) - begin * kPanelRows;
    const auto own = tensor.bytes.subspan(begin * file_panel_bytes,
                                          own_rows * FileRowBytes(tensor.format, cols));
    Produce(target + begin * panel_bytes, (end - begin) * panel_bytes, staging,
            [&](std::span<std::byte> out) { PackPanels(shape, own, out); });
    return tensor.bytes.first(std::min(tensor.bytes.size(), end * file_panel_bytes))
        .subspan(offset);
  }

  const GgufFile& file_;
  const ModelConfig& config_;
  const WeightsLoadOptions& options_;
  std::map<const GgufTensor*, Target> targets_;
  const std::byte* resident_ = nullptr;
  const GgufTensor* table_ = nullptr;
  bool places_ = true;  // The tensors that LayOut visits now get memory.
  size_t resident_end_ = 0;
  size_t visited_bytes_ = 0;
  size_t experts_begin_ = 0;  // Known after the first LayOut.
  Weights::Sink sink_;
  std::atomic<bool> sink_failed_{false};
  Status sink_error_;
  Weights weights_;
};

Weights Weights::Outline(const GgufFile& file, const ModelConfig& config, LowBits low_bits,
                         LayerRange layers) {
  return WeightsLoader(file, config, OptionsWith(low_bits, layers)).Outline();
}

std::string Weights::DescribeLayout(const GgufFile& file, const ModelConfig& config,
                                    LowBits low_bits) {
  return WeightsLoader(file, config, OptionsWith(low_bits)).DescribeLayout();
}

StatusOr<HugeBuffer> Weights::Allocate(const GgufFile& file, const ModelConfig& config,
                                       WorkerTeam& team, size_t bytes, LowBits low_bits) {
  return WeightsLoader(file, config, OptionsWith(low_bits)).Allocate(bytes, team);
}

StatusOr<Digest> Weights::Repack(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                 const WeightsLoadOptions& options, const Sink& sink) {
  return WeightsLoader(file, config, options).Repack(team, sink);
}

void Weights::KeepEmbeddingOnly() {
  if (owner_ != nullptr) return;  // The system takes back the pages of a file by itself.
  const PackedMatrix& kept = token_embedding_;
  const size_t begin = static_cast<size_t>(kept.bytes - buffer_.data());
  const size_t end = begin + PackedBytes(kept);
  buffer_.Discard(0, begin);
  buffer_.Discard(end, buffer_.size());
}

std::vector<BoundPart> Weights::Bind(const ModelConfig& config) const {
  std::vector<BoundPart> bound;
  size_t index = 0, keeping = 0, first_own = 0;
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      KV_CHECK_LT(index, parts_.size());
      if (part.keeps_something()) keeping = index;
      if (i < layers_.begin) ++first_own;
      if (layers_.contains(i)) bound.push_back({i, part, parts_[index]});
      ++index;
    }
  }
  KV_CHECK_EQ(index, parts_.size());
  if (keeping >= first_own && keeping - first_own < bound.size()) {
    bound[keeping - first_own].keeps_last = true;
  }
  return bound;
}

Weights Weights::Excerpt(std::span<const BoundPart> parts) const {
  Weights excerpt;
  excerpt.layers_ = {0, static_cast<uint32_t>(parts.size())};
  const auto embeds = [](const BoundPart& part) {
    return std::holds_alternative<LayerEmbedding>(part.part.operation);
  };
  if (std::ranges::any_of(parts, embeds)) excerpt.layer_embedding_ = layer_embedding_;
  excerpt.paging_ = paging_;
  for (const BoundPart& part : parts) excerpt.parts_.push_back(part.weights);
  excerpt.token_embedding_ = token_embedding_;
  excerpt.head_ = head_;
  excerpt.output_norm_ = output_norm_;
  return excerpt;
}

size_t Weights::step_bytes(uint32_t rows) const {
  double unread = 0.0;
  for (const auto& [share, bytes] : expert_bytes_) {
    unread += std::pow(1.0 - share, rows) * static_cast<double>(bytes);
  }
  return step_bytes_ - static_cast<size_t>(unread);
}

bool Weights::has_float_matrices() const {
  return InputFormOf(head_.format) != InputForm::kBlocks || LayersMultiply(InputForm::kFloats) ||
         LayersMultiply(InputForm::kRotated);
}

bool Weights::LayersMultiply(InputForm form) const {
  const auto multiplies = [&](const PackedMatrix& matrix) {
    return matrix.rows != 0 && InputFormOf(matrix.format) == form;
  };
  return multiplies(layer_embedding_.projection) ||
         std::ranges::any_of(parts_, [&](const PartWeights& part) {
           return std::ranges::any_of(part.matrices, multiplies);
         });
}

StatusOr<Weights> Weights::Load(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                const WeightsLoadOptions& options) {
  return WeightsLoader(file, config, options).Load(team);
}

}  // namespace kvasir
