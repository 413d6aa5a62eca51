// EncoderReader: appends steps to a program, and checks their tensors against the width of the rows so
// far. A problem does not stop the caller, so that a family reads like a table. status() has the first.
#ifndef KVASIR_MODEL_ENCODER_READER_H_
#define KVASIR_MODEL_ENCODER_READER_H_

#include <algorithm>
#include <array>
#include <cmath>
#include <optional>
#include <utility>

#include "gguf/file.h"
#include "gguf/quoted_text.h"
#include "model/encoder/program.h"

namespace kvasir {

inline constexpr uint32_t kMaxEncoderWidth = 1 << 16;

class EncoderReader {
 public:
  EncoderReader(const GgufFile& file, EncoderProgram& program, bool needs_norm_bias = true)
      : file_(file), program_(program), needs_norm_bias_(needs_norm_bias) {}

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
    begin_ = static_cast<uint32_t>(program_.steps.size());
    width_ = width;
    return *this;
  }
  // Ends the list. `width` is what its rows must have by then; 0: any.
  EncoderSteps To(uint32_t width) {
    if (width != 0 && width != width_) {
      Fail(InvalidArgument("tensor {} gives {} values instead of {}", Quoted(last_matrix_), width_,
                           width));
    }
    return {begin_, static_cast<uint32_t>(program_.steps.size())};
  }
  uint32_t width() const { return width_; }
  EncoderStep& last() { return program_.steps.back(); }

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
    if (op == EncoderOp::kLayerNorm && (needs_norm_bias_ || Has(name + ".bias")))
      step.bias = Vector(name + ".bias", step.group);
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
    const auto side = std::max(1u, static_cast<uint32_t>(is_grid ? std::sqrt(rows) : rows * 0.5));
    Table(op, name, side * (is_grid ? side : 2)).last().group = side;
    return *this;
  }

  // A table of `rows` rows. As kLinear, it keeps the file's format.
  EncoderReader& Table(EncoderOp op, const std::string& name, uint32_t rows) {
    EncoderStep& step = Add(op, op == EncoderOp::kLinear ? rows : width_);
    step.group = rows;
    step.weight = Matrix(name, rows, step.in_width);
    return *this;
  }

  EncoderReader& Merge(EncoderOp op, uint32_t patches, double factor = 0) {
    const uint32_t count = op == EncoderOp::kSum ? 1 : patches;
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
    EncoderStep& step = program_.steps.emplace_back();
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
  EncoderProgram& program_;
  const bool needs_norm_bias_;
  Status status_;
  uint32_t begin_ = 0;
  uint32_t width_ = 0;
  std::string last_matrix_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_ENCODER_READER_H_
