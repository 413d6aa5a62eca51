#include "model/weights.h"

#include <algorithm>
#include <atomic>
#include <cmath>
#include <cstring>
#include <map>
#include <string_view>

#include "base/check.h"

namespace kvasir {

// One Load: first lays out the buffer, then moves the tensors from the file into it.
class WeightsLoader {
 public:
  WeightsLoader(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                const WeightsLoadOptions& options)
      : file_(file), config_(config), team_(team), options_(options), digester_(file) {}

  size_t PackedBytes() {
    LayOut();
    return buffer_bytes_;
  }

  StatusOr<Weights> Load() {
    LayOut();
    const std::optional<RepackedWeights>& repacked = options_.repacked;
    const bool reuse = repacked.has_value() && repacked->bytes.size() == buffer_bytes_;
    if (reuse) {
      weights_.owner_ = repacked->owner;
    } else {
      KV_ASSIGN_OR_RETURN(weights_.buffer_, HugeBuffer::Allocate(buffer_bytes_));
    }
    weights_.bytes_ = reuse ? repacked->bytes : weights_.buffer_.bytes();
    // Addresses exist only now: the same walk again, this time with a base.
    buffer_bytes_ = 0;
    LayOut();
    StartSketch();
    reuse ? SketchWholeHead() : MoveLeaves();
    if (sketch_failed_.load()) weights_.head_sketch_.reset();
    weights_.digest_ = reuse ? repacked->digest : digester_.Root();
    if (!reuse && options_.keep) options_.keep(weights_);
    return std::move(weights_);
  }

 private:
  using Sketch = WeightsLoadOptions::Sketch;
  struct Target {
    size_t offset;  // In the buffer.
    bool is_vector;
  };
  // Bytes of a decode step with the whole head, relative to those of a greedy one with a sketch.
  static constexpr double kLeastSketchGain = 1.05;
  static constexpr size_t kLeastSketchedBytes = 48 << 20;  // Smaller heads showed no gain.
  static constexpr size_t kRescoredShare = 20;  // A greedy step reads up to 1/20 of the head too.

  const GgufTensor& Tensor(std::string_view name) const {
    const GgufTensor* tensor = file_.FindTensor(name);
    KV_CHECK(tensor != nullptr);  // ReadModelConfig has looked.
    return *tensor;
  }

  const std::byte* Place(const GgufTensor& tensor, size_t bytes, bool is_vector) {
    const std::byte* at =
        weights_.bytes_.empty() ? nullptr : weights_.bytes_.data() + buffer_bytes_;
    targets_[&tensor] = {buffer_bytes_, is_vector};
    buffer_bytes_ += (bytes + 63) / 64 * 64;
    return at;
  }

  std::span<const float> Vector(std::string_view name) {
    const GgufTensor& tensor = Tensor(name);
    const size_t count = tensor.rows() * tensor.cols();
    const std::byte* at = Place(tensor, count * sizeof(float), /*is_vector=*/true);
    return {reinterpret_cast<const float*>(at), count};
  }

  PackedMatrix Matrix(std::string_view name) {
    const GgufTensor& tensor = Tensor(name);
    PackedMatrix matrix;
    matrix.format = tensor.format;
    matrix.rows = static_cast<uint32_t>(tensor.rows());
    matrix.cols = static_cast<uint32_t>(tensor.cols());
    const std::byte* at =
        Place(tensor, matrix.panel_count() * PackedPanelBytes(matrix.format, matrix.cols),
              /*is_vector=*/false);
    matrix.bytes = at;
    return matrix;
  }

  PartWeights LayOutPart(uint32_t layer, const Part& part) {
    PartWeights placed;
    PackedMatrix whole;  // The pieces of a fused matrix follow one another.
    for (const TensorUse& use : part.Tensors(layer, config_.d_model)) {
      if (use.is_vector()) {
        placed.vectors[use.role] = Vector(use.name);
        continue;
      }
      if (use.first_row == 0) whole = Matrix(use.name);
      if (use.read_share < 1.0)
        weights_.expert_bytes_[use.read_share] += kvasir::PackedBytes(whole);
      KV_CHECK_EQ(use.first_row % kPanelRows, 0u);  // Widths are multiples of 16.
      PackedMatrix& piece = placed.matrices[use.role] = whole;
      piece.rows = use.rows;
      if (piece.bytes != nullptr) {
        piece.bytes += use.first_row / kPanelRows * PackedPanelBytes(piece.format, piece.cols);
      }
    }
    return placed;
  }

  void LayOut() {
    weights_.parts_.clear();
    weights_.expert_bytes_.clear();
    const bool embeds_layers = config_.Largest<LayerEmbedding>(&LayerEmbedding::width) != 0;
    if (embeds_layers) {
      weights_.layer_embedding_.projection = Matrix(LayerEmbedding::kProjectionTensor);
      weights_.layer_embedding_.norm = Vector(LayerEmbedding::kNormTensor);
    }
    for (uint32_t i = 0; i < config_.layer_count(); ++i) {
      for (const Part& part : config_.layers[i].parts) {
        weights_.parts_.push_back(LayOutPart(i, part));
      }
    }
    weights_.output_norm_ = Vector(config_.output_norm);
    weights_.head_ = Matrix(config_.head_tensor());
    weights_.step_bytes_ = buffer_bytes_;
    weights_.token_embedding_ = config_.tied_head ? weights_.head_ : Matrix(kEmbeddingTensor);
    if (embeds_layers) weights_.layer_embedding_.table = Matrix(LayerEmbedding::kTableTensor);
  }

  // Before anything is released: looks at the final norm and some rows of the head. Without memory
  // for a sketch the model works as well.
  void StartSketch() {
    const PackedMatrix& head = weights_.head_;
    if (options_.head_sketch == Sketch::kOmitted || options_.max_sketch_bytes == 0) return;
    if (!HeadSketch::Suits(head.format, head.cols)) return;
    const GgufTensor& norm = Tensor(config_.output_norm);
    std::vector<float> channels(norm.cols());
    std::memcpy(channels.data(), norm.bytes.data(), channels.size() * sizeof(float));
    if (options_.prepare) options_.prepare(HeadTensor());
    StatusOr<HeadSketch> sketch =
        HeadSketch::Create(head.format, HeadTensor().bytes, head.rows, head.cols, channels);
    if (!sketch.ok() || sketch->bytes() > options_.max_sketch_bytes) return;
    const size_t head_bytes = head.panel_count() * PackedPanelBytes(head.format, head.cols);
    const size_t greedy_bytes =
        weights_.step_bytes() - head_bytes + sketch->bytes() + head_bytes / kRescoredShare;
    const double gain =
        static_cast<double>(weights_.step_bytes()) / static_cast<double>(greedy_bytes);
    const bool useful = gain >= kLeastSketchGain && head_bytes >= kLeastSketchedBytes;
    if (!useful && options_.head_sketch == Sketch::kIfUseful) return;
    weights_.head_sketch_.emplace(*std::move(sketch));
  }

  void SketchPanels(uint32_t begin, uint32_t end) {
    if (!weights_.head_sketch_.has_value()) return;
    if (!weights_.head_sketch_->BuildPanels(HeadTensor().bytes, begin, end)) sketch_failed_ = true;
  }

  void SketchWholeHead() {
    team_.Run([&](int) {
      team_.For(weights_.head_.panel_count(), 64,
                [&](uint32_t begin, uint32_t end) { SketchPanels(begin, end); });
    });
    if (options_.release) options_.release(HeadTensor().bytes);
    if (options_.finish) options_.finish(HeadTensor());
  }

  const GgufTensor& HeadTensor() const { return Tensor(config_.head_tensor()); }

  // Workers take the digest's leaves in the order of the file, so that the disk is read from front to back.
  // A leaf is hashed, repacked and released before its worker takes the next one.
  void MoveLeaves() {
    const uint32_t count = digester_.leaf_count();
    std::atomic<uint64_t> moved_bytes{0};
    std::vector<std::atomic<size_t>> moved_by_tensor(file_.tensors().size());
    team_.Run([&](int worker) {
      team_.For(count, 1, [&](uint32_t leaf, uint32_t) {
        const GgufTensor& tensor = digester_.tensor_of(leaf);
        if (options_.prepare) options_.prepare(tensor);
        digester_.HashLeaf(leaf);
        const std::span<const std::byte> read = Move(tensor, digester_.leaf(leaf));
        if (options_.release) options_.release(read);
        const size_t own = moved_by_tensor[&tensor - file_.tensors().data()] +=
            digester_.leaf(leaf).size();
        if (options_.finish && own == tensor.bytes.size()) options_.finish(tensor);
        const auto moved = static_cast<double>(moved_bytes += digester_.leaf(leaf).size());
        if (worker == 0 && options_.progress) {
          options_.progress(moved / static_cast<double>(file_.tensor_bytes()));
        }
      });
    });
    if (options_.progress) options_.progress(1.0);
  }

  // Repacks the panels that begin in `leaf`. Returns the leaf together with the rest of its last panel.
  std::span<const std::byte> Move(const GgufTensor& tensor, std::span<const std::byte> leaf) {
    const auto found = targets_.find(&tensor);
    if (found == targets_.end()) return leaf;  // The forward pass does not read this tensor.
    std::byte* const target = weights_.buffer_.data() + found->second.offset;
    const auto offset = static_cast<size_t>(leaf.data() - tensor.bytes.data());
    if (found->second.is_vector) {
      std::memcpy(target + offset, leaf.data(), leaf.size());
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
    const size_t packed_bytes =
        panels_before(tensor.bytes.size()) * PackedPanelBytes(tensor.format, cols);
    PackPanels(tensor.format, tensor.bytes, rows, cols, begin, end, {target, packed_bytes});
    if (&tensor == &HeadTensor()) SketchPanels(begin, end);
    return tensor.bytes.first(std::min(tensor.bytes.size(), end * file_panel_bytes))
        .subspan(offset);
  }

  const GgufFile& file_;
  const ModelConfig& config_;
  WorkerTeam& team_;
  const WeightsLoadOptions& options_;
  ModelDigester digester_;
  std::map<const GgufTensor*, Target> targets_;
  size_t buffer_bytes_ = 0;
  std::atomic<bool> sketch_failed_{false};
  Weights weights_;
};

size_t Weights::PackedBytes(const GgufFile& file, const ModelConfig& config, WorkerTeam& team) {
  const WeightsLoadOptions options;
  return WeightsLoader(file, config, team, options).PackedBytes();
}

void Weights::KeepEmbeddingOnly() {
  if (owner_ != nullptr) return;  // The system takes back the pages of a file by itself.
  const PackedMatrix& kept = token_embedding_;
  const size_t begin = static_cast<size_t>(kept.bytes - buffer_.data());
  const size_t end = begin + kept.panel_count() * PackedPanelBytes(kept.format, kept.cols);
  buffer_.Discard(0, begin);
  buffer_.Discard(end, buffer_.size());
}

std::vector<BoundPart> Weights::Bind(const ModelConfig& config) const {
  std::vector<BoundPart> bound;
  size_t keeping = 0;
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    for (const Part& part : config.layers[i].parts) {
      KV_CHECK_LT(bound.size(), parts_.size());
      if (part.keeps_something()) keeping = bound.size();
      bound.push_back({i, part, parts_[bound.size()]});
    }
  }
  KV_CHECK_EQ(bound.size(), parts_.size());
  bound[keeping].keeps_last = true;
  return bound;
}

size_t Weights::step_bytes(uint32_t rows) const {
  double unread = 0.0;
  for (const auto& [share, bytes] : expert_bytes_) {
    unread += std::pow(1.0 - share, rows) * static_cast<double>(bytes);
  }
  return step_bytes_ - static_cast<size_t>(unread);
}

bool Weights::has_float_matrices() const {
  const PackedMatrix& projection = layer_embedding_.projection;
  bool floats =
      !IsQuantized(head_.format) || (projection.rows != 0 && !IsQuantized(projection.format));
  for (const PartWeights& part : parts_) {
    for (const PackedMatrix& matrix : part.matrices) {
      floats = floats || (matrix.rows != 0 && !IsQuantized(matrix.format));
    }
  }
  return floats;
}

StatusOr<Weights> Weights::Load(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                const WeightsLoadOptions& options) {
  return WeightsLoader(file, config, team, options).Load();
}

}  // namespace kvasir
