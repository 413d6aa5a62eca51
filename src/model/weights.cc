#include "model/weights.h"

#include <algorithm>
#include <atomic>
#include <cstring>
#include <map>
#include <string>

#include "base/check.h"
#include "model/config/architecture.h"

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
  static constexpr double kLeastSketchGain = 1.15;

  const GgufTensor& Tensor(const std::string& name) const {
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

  std::span<const float> Vector(const std::string& name) {
    const GgufTensor& tensor = Tensor(name);
    const std::byte* at = Place(tensor, tensor.cols() * sizeof(float), /*is_vector=*/true);
    return {reinterpret_cast<const float*>(at), tensor.cols()};
  }

  PackedMatrix Matrix(const std::string& name) {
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

  // Rows of a matrix that has just been laid out, or of one that starts here.
  PackedMatrix Part(const TensorRows& rows) {
    if (rows.name != whole_name_) {
      whole_ = Matrix(rows.name);
      whole_name_ = rows.name;
    }
    KV_CHECK_EQ(rows.first % kPanelRows, 0u);  // Widths are multiples of 16.
    PackedMatrix part = whole_;
    part.rows = rows.rows;
    if (part.bytes != nullptr) {
      part.bytes += rows.first / kPanelRows * PackedPanelBytes(part.format, part.cols);
    }
    return part;
  }

  void LayOut() {
    whole_name_.clear();
    weights_.layers_.clear();
    weights_.layer_macs_ = 0;
    for (uint32_t i = 0; i < config_.layer_count; ++i) {
      const auto name = [&](const char* part) { return LayerTensorName(i, part); };
      LayerWeights layer;
      layer.attn_norm = Vector(name("attn_norm"));
      if (config_.qk_norm) {
        layer.q_norm = Vector(name("attn_q_norm"));
        layer.k_norm = Vector(name("attn_k_norm"));
      }
      const LayerProjections at = ProjectionsOf(config_, i);
      layer.q = Part(at.q);
      layer.k = Part(at.k);
      layer.v = Part(at.v);
      if (config_.qkv_bias) {
        layer.q_bias = Vector(LayerBiasName(i, "attn_q"));
        layer.k_bias = Vector(LayerBiasName(i, "attn_k"));
        layer.v_bias = Vector(LayerBiasName(i, "attn_v"));
      }
      layer.attn_output = Matrix(name("attn_output"));
      if (config_.post_norms) layer.post_attn_norm = Vector(name("post_attention_norm"));
      layer.ffn_norm = Vector(name("ffn_norm"));
      layer.gate = Part(at.gate);
      layer.up = Part(at.up);
      layer.down = Matrix(name("ffn_down"));
      if (config_.post_norms) layer.post_ffn_norm = Vector(name("post_ffw_norm"));
      for (const PackedMatrix* matrix : {&layer.q, &layer.k, &layer.v, &layer.attn_output,
                                         &layer.gate, &layer.up, &layer.down}) {
        weights_.layer_macs_ += uint64_t{matrix->rows} * matrix->cols;
      }
      weights_.layers_.push_back(layer);
    }
    weights_.output_norm_ = Vector("output_norm.weight");
    weights_.step_bytes_ = buffer_bytes_;
    if (config_.tied_head) {
      weights_.token_embedding_ = weights_.head_ = Matrix("token_embd.weight");
      weights_.step_bytes_ = buffer_bytes_;
    } else {
      weights_.head_ = Matrix("output.weight");
      weights_.step_bytes_ = buffer_bytes_;
      weights_.token_embedding_ = Matrix("token_embd.weight");
    }
  }

  // Before anything is released: looks at the final norm and some rows of the head. Without memory
  // for a sketch the model works as well.
  void StartSketch() {
    const PackedMatrix& head = weights_.head_;
    if (options_.head_sketch == Sketch::kOmitted || !HeadSketch::Suits(head.format, head.cols))
      return;
    const GgufTensor& norm = Tensor("output_norm.weight");
    std::vector<float> channels(norm.cols());
    std::memcpy(channels.data(), norm.bytes.data(), channels.size() * sizeof(float));
    StatusOr<HeadSketch> sketch =
        HeadSketch::Create(HeadTensor().bytes, head.rows, head.cols, channels);
    if (!sketch.ok()) return;
    const size_t head_bytes = head.panel_count() * PackedPanelBytes(head.format, head.cols);
    const size_t greedy_bytes = weights_.step_bytes_ - head_bytes + sketch->bytes();
    const double gain =
        static_cast<double>(weights_.step_bytes_) / static_cast<double>(greedy_bytes);
    if (gain < kLeastSketchGain && options_.head_sketch == Sketch::kIfUseful) return;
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
  }

  const GgufTensor& HeadTensor() const {
    return Tensor(config_.tied_head ? "token_embd.weight" : "output.weight");
  }

  // Workers take the digest's leaves in the order of the file, so that the disk is read from front to back.
  // A leaf is hashed, repacked and released before its worker takes the next one.
  void MoveLeaves() {
    const uint32_t count = digester_.leaf_count();
    std::atomic<uint64_t> moved_bytes{0};
    team_.Run([&](int worker) {
      team_.For(count, 1, [&](uint32_t leaf, uint32_t) {
        digester_.HashLeaf(leaf);
        const std::span<const std::byte> read =
            Move(digester_.tensor_of(leaf), digester_.leaf(leaf));
        if (options_.release) options_.release(read);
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
  std::string whole_name_;  // The matrix that Part divides.
  PackedMatrix whole_;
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

bool Weights::has_float_matrices() const {
  bool floats = !IsQuantized(head_.format);
  for (const LayerWeights& layer : layers_) {
    for (const PackedMatrix* matrix :
         {&layer.q, &layer.k, &layer.v, &layer.attn_output, &layer.gate, &layer.up, &layer.down}) {
      floats = floats || !IsQuantized(matrix->format);
    }
  }
  return floats;
}

StatusOr<Weights> Weights::Load(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                const WeightsLoadOptions& options) {
  return WeightsLoader(file, config, team, options).Load();
}

}  // namespace kvasir
