#include "model/encoder/encoder_weights.h"

#include <algorithm>
#include <bit>
#include <string>
#include <utility>

#include "kernels/weights/encoder.h"
#include "kv/block_hash.h"
#include "model/scratch_layout.h"

namespace kvasir {
namespace {

using StepWeights = EncoderWeights::Step;

std::vector<StepWeights> LayOutEncoder(const GgufFile& file, const EncoderProgram& config,
                                       EncoderType type, ScratchLayout& memory) {
  const auto floats = [&](size_t count) {
    float* const values = memory.Take<float>(count);
    return std::span(values, values == nullptr ? 0 : count);
  };
  std::vector<StepWeights> steps;
  for (const EncoderStep& step : config.steps) {
    const bool in_layers = !config.layers.empty() && steps.size() >= config.stem.end &&
                           steps.size() < config.layers.back().down.end;
    StepWeights& weights = steps.emplace_back();
    if (step.weight.empty()) continue;
    const GgufTensor& tensor = *file.FindTensor(step.weight);
    if (!step.bias.empty()) weights.bias = floats(step.width);
    if (step.op != EncoderOp::kLinear) {
      weights.weight = floats(tensor.rows() * tensor.cols());
      continue;
    }
    WeightFormat format = tensor.format;
    if (!step.addend.empty() || (step.transposed && IsQuantized(format))) {
      format = WeightFormat::kF32;
    } else if (type == EncoderType::kR8 && in_layers) {
      format = WeightFormat::kR8;
    } else if (type == EncoderType::kQ8_0 && in_layers && !IsQuantized(format)) {
      format = WeightFormat::kQ8_0;
    }
    const uint32_t block =
        format == WeightFormat::kR8 ? TraitsOf(format).block_values : kActivationBlock;
    weights.matrix = {format, step.width, (step.in_width + block - 1) / block * block};
    weights.matrix.bytes = memory.Take<std::byte>(kvasir::PackedBytes(weights.matrix));
  }
  return steps;
}

// Keeps the bytes of a tensor readable. `name` may be empty.
class OpenTensor {
 public:
  OpenTensor(const GgufFile& file, const std::string& name, const WeightsLoadOptions& options)
      : tensor_(name.empty() ? nullptr : file.FindTensor(name)), options_(options) {
    if (tensor_ != nullptr && options.prepare) options.prepare(*tensor_);
  }
  ~OpenTensor() {
    if (tensor_ != nullptr && options_.release) options_.release(tensor_->bytes);
    if (tensor_ != nullptr && options_.finish) options_.finish(*tensor_);
  }
  OpenTensor(const OpenTensor&) = delete;
  OpenTensor& operator=(const OpenTensor&) = delete;

  WeightFormat format() const { return tensor_->format; }

  // `count` rows from `first` on, if the tensor is seen as rows of `cols` values.
  std::span<const std::byte> Rows(size_t first, size_t count, size_t cols) const {
    const size_t bytes = FileRowBytes(format(), static_cast<uint32_t>(cols));
    return tensor_->bytes.subspan(first * bytes, count * bytes);
  }
  void ReadRow(size_t row, std::span<float> out) const {
    if (tensor_ != nullptr) DequantizeRow(format(), Rows(row, 1, out.size()), out);
  }

 private:
  const GgufTensor* const tensor_;
  const WeightsLoadOptions& options_;
};

// Returns the digests of the panels, as a file would have their rows.
std::vector<BlockHash> PackLinear(const EncoderStep& step, const OpenTensor& weight,
                                  const OpenTensor& addend, const PackedMatrix& matrix,
                                  WorkerTeam& team) {
  const size_t row_bytes = FileRowBytes(matrix.format, matrix.cols);
  const size_t panel_bytes = PackedPanelBytes(matrix.format, matrix.cols);
  const bool is_ready = weight.format() == matrix.format && matrix.cols == step.in_width &&
                        !step.transposed && step.addend.empty();
  std::vector<float> transposed(step.transposed ? size_t{step.in_width} * step.width : 0);
  if (step.transposed) weight.ReadRow(0, transposed);
  std::vector<BlockHash> digests(matrix.panel_count());
  team.Run([&](int /*worker*/) {
    std::vector<float> values(matrix.cols), more(step.in_width);
    std::vector<std::byte> converted(kPanelRows * row_bytes);
    team.For(matrix.panel_count(), 1, [&](uint32_t panel, uint32_t /*end*/) {
      const uint32_t first = step.first_row + panel * kPanelRows;
      const uint32_t count = std::min(kPanelRows, matrix.rows - panel * kPanelRows);
      for (uint32_t r = 0; !is_ready && r < count; ++r) {
        if (!step.transposed) weight.ReadRow(first + r, {values.data(), step.in_width});
        addend.ReadRow(first + r, more);
        for (size_t c = 0; c < step.in_width; ++c) {
          values[c] =
              step.transposed ? transposed[c * step.width + first + r] : values[c] + more[c];
        }
        EncodeRow(matrix.format, values, {&converted[r * row_bytes], row_bytes});
      }
      const std::span<const std::byte> rows = is_ready
                                                  ? weight.Rows(first, count, step.in_width)
                                                  : std::span(converted).first(count * row_bytes);
      digests[panel] = DigestOf(rows);
      PackPanels(matrix.format, rows, count, matrix.cols, 0, 1,
                 {const_cast<std::byte*>(matrix.bytes) + panel * panel_bytes, panel_bytes});
    });
  });
  return digests;
}

}  // namespace

size_t EncoderWeights::PackedBytes(const GgufFile& file, const EncoderProgram& config,
                                   EncoderType type) {
  ScratchLayout measure(nullptr, 64);
  LayOutEncoder(file, config, type, measure);
  return measure.used();
}

StatusOr<EncoderWeights> EncoderWeights::Load(const GgufFile& file, const EncoderProgram& config,
                                              const EncoderOptions& options, WorkerTeam& team) {
  EncoderWeights all;
  all.type_ = options.type;
  KV_ASSIGN_OR_RETURN(all.buffer_, HugeBuffer::Allocate(PackedBytes(file, config, options.type)));
  ScratchLayout memory(all.buffer_.data(), 64);
  all.steps_ = LayOutEncoder(file, config, options.type, memory);
  std::vector<BlockHash> digests;
  for (size_t i = 0; i < config.steps.size(); ++i) {
    const EncoderStep& step = config.steps[i];
    const StepWeights& weights = all.steps_[i];
    const OpenTensor weight(file, step.weight, options.loading);
    if (step.op == EncoderOp::kLinear) {
      const OpenTensor addend(file, step.addend, options.loading);
      const std::vector<BlockHash> panels = PackLinear(step, weight, addend, weights.matrix, team);
      digests.insert(digests.end(), panels.begin(), panels.end());
    } else {
      weight.ReadRow(0, weights.weight);
    }
    OpenTensor(file, step.bias, options.loading).ReadRow(step.first_row / step.width, weights.bias);
    const std::string settings = fmt::format(
        "{} {} {} {} {} {} {} {} {} {} {}", static_cast<int>(step.op), step.in_width, step.width,
        step.number, step.group, static_cast<int>(step.activation), step.input.low, step.input.high,
        step.output.low, step.output.high, TraitsOf(weights.matrix.format).name);
    digests.insert(digests.end(), {DigestOf(std::as_bytes(std::span(settings))),
                                   DigestOf(std::as_bytes(weights.weight)),
                                   DigestOf(std::as_bytes(weights.bias))});
  }
  if (options.loading.check_source) KV_RETURN_IF_ERROR(options.loading.check_source());
  all.digest_ = std::bit_cast<Digest>(DigestOf(std::as_bytes(std::span(digests))).bytes);
  return all;
}

}  // namespace kvasir
