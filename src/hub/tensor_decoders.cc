#include "hub/tensor_decoders.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <functional>
#include <map>
#include <memory>
#include <mutex>
#include <optional>
#include <utility>
#include <vector>

#include "gguf/quoted_text.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/encoder.h"
#include "kernels/weights/narrow_formats.h"

namespace kvasir {
namespace {

using ByteSpan = std::span<const std::byte>;
using Release = TensorView::Release;

uint64_t PartsOf(uint64_t size, uint64_t part) { return (size + part - 1) / part; }

// E4M3 has no infinity, and one NaN of each sign. E5M2 is the upper byte of an F16.
float FloatFromFp8(uint32_t code, bool is_e4m3) {
  if (!is_e4m3) return FloatFromHalf(static_cast<uint16_t>(code << 8));
  if ((code & 127) == 127) return NAN;
  return FloatFromHalf(static_cast<uint16_t>((code & 128) << 8 | (code & 127) << 7)) * 256;
}

// How scales cover a stack of matrices.
struct ScaleGrid {
  uint64_t rows, cols;
  uint64_t block_rows, block_cols;

  uint64_t IndexAt(uint64_t value) const {
    const uint64_t row = value / cols;
    const uint64_t grid_row = row / rows * PartsOf(rows, block_rows) + row % rows / block_rows;
    return grid_row * PartsOf(cols, block_cols) + value % cols / block_cols;
  }

  // How many of the values `value`, `value + step` and so on share the scale of the first, at least.
  uint64_t RunAt(uint64_t value, uint64_t step) const {
    const auto left = [](uint64_t at, uint64_t size, uint64_t block) {
      return std::min(block - at % block, size - at);
    };
    if (step % cols != 0) return PartsOf(left(value % cols, cols, block_cols), step);
    return PartsOf(left(value / cols % rows, rows, block_rows), step / cols);
  }
};

// REQUIRES: both tensors have values.
std::optional<ScaleGrid> GridOf(const Safetensor& values, std::vector<uint64_t> grid,
                                const Fp8Settings& settings) {
  const std::vector<uint64_t>& shape = values.shape;
  if (std::all_of(grid.begin(), grid.end(), [](uint64_t size) { return size == 1; })) {
    return ScaleGrid{1, values.bytes.size(), 1, values.bytes.size()};
  }
  if (shape.size() < 2 || grid.size() > shape.size()) return std::nullopt;
  // A plain list has one scale for each row, or for each expert.
  if (grid.size() < shape.size() && !std::equal(grid.begin(), grid.end(), shape.begin())) {
    return std::nullopt;
  }
  grid.resize(shape.size(), 1);
  if (!std::equal(shape.begin(), shape.end() - 2, grid.begin())) return std::nullopt;
  const uint64_t rows = shape.end()[-2];
  const uint64_t cols = shape.back();
  const uint64_t grid_rows = grid.end()[-2];
  if (PartsOf(rows, settings.block_rows) == grid_rows &&
      PartsOf(cols, settings.block_cols) == grid.back()) {
    return ScaleGrid{rows, cols, settings.block_rows, settings.block_cols};
  }
  if (rows % grid_rows != 0 || cols % grid.back() != 0) return std::nullopt;
  return ScaleGrid{rows, cols, rows / grid_rows, cols / grid.back()};
}

class Fp8Decoder final : public TensorView::Decoder {
 public:
  Fp8Decoder(const Safetensor& values, const Safetensor& scales, const ScaleGrid& grid,
             WeightFormat format)
      : values_(values.bytes),
        scales_(scales.bytes),
        scale_format_(scales.format),
        grid_(grid),
        format_(format),
        is_e4m3_(values.type == "F8_E4M3") {}

  void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const override {
    static const std::array kFloats = {Floats(false), Floats(true)};
    const float* const float_of = kFloats[is_e4m3_ ? 1 : 0].data();
    std::array<float, 512> products;
    while (count > 0) {
      const uint64_t run = std::min<uint64_t>({count, products.size(), grid_.RunAt(first, step)});
      const float scale = Scale(grid_.IndexAt(first));
      const auto* codes = reinterpret_cast<const uint8_t*>(&values_[first]);
      float* const to = products.data();
      for (uint64_t i = 0; i < run; ++i) to[i] = float_of[codes[i * step]] * scale;
      const size_t bytes = run * TraitsOf(format_).block_bytes;
      EncodeRow(format_, {to, run}, {out, bytes});
      out += bytes;
      first += run * step;
      count -= run;
    }
  }

  void ReleaseSources(uint64_t first, uint64_t end, const Release& release) const override {
    release(values_.subspan(first, end - first));
    // Within one row of blocks, a later value can have an earlier scale.
    const auto [low, high] = std::minmax({grid_.IndexAt(first), grid_.IndexAt(end - 1)});
    release(scales_.subspan(low * scale_bytes(), (high + 1 - low) * scale_bytes()));
  }

 private:
  static std::array<float, 256> Floats(bool is_e4m3) {
    std::array<float, 256> floats;
    for (uint32_t code = 0; code < floats.size(); ++code)
      floats[code] = FloatFromFp8(code, is_e4m3);
    return floats;
  }

  size_t scale_bytes() const { return scale_format_ ? TraitsOf(*scale_format_).block_bytes : 1; }

  float Scale(uint64_t index) const {
    if (!scale_format_) return std::ldexp(1.0f, std::to_integer<int>(scales_[index]) - 127);
    float scale = 0;
    DequantizeRow(*scale_format_, scales_.subspan(index * scale_bytes(), scale_bytes()),
                  {&scale, 1});
    return scale;
  }

  const ByteSpan values_;
  const ByteSpan scales_;
  const std::optional<WeightFormat> scale_format_;  // nullopt: exponents of one byte (UE8M0).
  const ScaleGrid grid_;
  const WeightFormat format_;
  const bool is_e4m3_;
};

// A folder has neighbours in one byte. GGUF has value i with value i + 16, behind the exponent.
void WriteMxfp4Block(const std::byte* pairs, const std::byte* exponent, std::byte*& out) {
  *out++ = *exponent;
  for (uint64_t i = 0; i < 8; ++i) {
    *out++ = (pairs[i] & std::byte{0x0F}) | pairs[i + 8] << 4;
    *out++ = pairs[i] >> 4 | (pairs[i + 8] & std::byte{0xF0});
  }
}

// A folder has neighbours in one byte. GGUF has value i with value i + 8.
void WriteNvfp4Block(const std::byte* pairs, const std::byte* scales, std::byte*& out) {
  constexpr float kTensorScale = 1;
  out = std::copy_n(reinterpret_cast<const std::byte*>(&kTensorScale), sizeof(float), out);
  for (uint64_t i = 0; i < 4; ++i) *out++ = scales[i] & std::byte{0x7F};
  for (uint64_t group = 0; group < 4; ++group, pairs += 8) {
    // The sign of a scale moves to its codes.
    const std::byte signs = scales[group] < std::byte{0x80} ? std::byte{0} : std::byte{0x88};
    for (uint64_t i = 0; i < 4; ++i) {
      *out++ = ((pairs[i] & std::byte{0x0F}) | pairs[i + 4] << 4) ^ signs;
      *out++ = (pairs[i] >> 4 | (pairs[i + 4] & std::byte{0xF0})) ^ signs;
    }
  }
}

template <auto kWriteBlock, uint64_t kCodes, uint64_t kScales>
class Fp4Decoder final : public TensorView::Decoder {
 public:
  static constexpr uint64_t kCodeBytes = kCodes, kScaleBytes = kScales;

  Fp4Decoder(ByteSpan codes, ByteSpan scales) : codes_(codes), scales_(scales) {}

  void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const override {
    for (; count > 0; --count, first += step)
      kWriteBlock(&codes_[first * kCodeBytes], &scales_[first * kScaleBytes], out);
  }

  void ReleaseSources(uint64_t first, uint64_t end, const Release& release) const override {
    release(codes_.subspan(first * kCodeBytes, (end - first) * kCodeBytes));
    release(scales_.subspan(first * kScaleBytes, (end - first) * kScaleBytes));
  }

 private:
  const ByteSpan codes_, scales_;
};
using Mxfp4Decoder = Fp4Decoder<WriteMxfp4Block, 16, 1>;
using Nvfp4Decoder = Fp4Decoder<WriteNvfp4Block, 32, 4>;

class NarrowDecoder final : public TensorView::Decoder {
 public:
  NarrowDecoder(const NarrowFormat& format, ByteSpan blocks, std::vector<float> expert_scales)
      : format_(format),
        blocks_(blocks),
        expert_scales_(std::move(expert_scales)),
        parts_(format.block_values / TraitsOf(format.wide).block_values) {}

  void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const override {
    const size_t part_bytes = TraitsOf(format_.wide).block_bytes;
    const uint64_t expert_blocks = blocks_.size() / format_.block_bytes / expert_scales_.size();
    while (count > 0) {
      const uint64_t block = first / parts_;
      const float scale = expert_scales_[block / expert_blocks];
      uint64_t done = 1;
      if (step == 1 && first % parts_ == 0 && count >= parts_) {
        done = std::min(count / parts_, expert_blocks - block % expert_blocks) * parts_;
        WidenBlocks(format_, Blocks(block, block + done / parts_), {out, done * part_bytes}, scale);
      } else {
        std::vector<std::byte> wide(parts_ * part_bytes);
        WidenBlocks(format_, Blocks(block, block + 1), wide, scale);
        std::memcpy(out, &wide[first % parts_ * part_bytes], part_bytes);
      }
      count -= done;
      first += done * step;
      out += done * part_bytes;
    }
  }

  void ReleaseSources(uint64_t first, uint64_t end, const Release& release) const override {
    release(Blocks(first / parts_, PartsOf(end, parts_)));
  }

 private:
  ByteSpan Blocks(uint64_t first, uint64_t end) const {
    return blocks_.subspan(first * format_.block_bytes, (end - first) * format_.block_bytes);
  }

  const NarrowFormat& format_;
  const ByteSpan blocks_;
  const std::vector<float> expert_scales_;
  const uint64_t parts_;  // Wide blocks that one narrow block becomes.
};

std::vector<float> FloatsOf(const TensorView& view, uint64_t first, uint64_t count) {
  std::vector<float> values(count);
  view.Read(first * sizeof(float), std::as_writable_bytes(std::span(values)), {});
  return values;
}

// The float32 values of a matrix, changed in runs that lie within one row.
class EditDecoder final : public TensorView::Decoder {
 public:
  using Prepare = std::function<std::vector<float>()>;
  using Edit = std::function<void(std::span<const float> prepared, uint64_t row, uint64_t col,
                                  std::span<float> values)>;

  static TensorView View(const TensorView& base, Prepare prepare, Edit edit) {
    return {std::make_shared<EditDecoder>(base.Float32(), std::move(prepare), std::move(edit)),
            WeightFormat::kF32, base.shape()};
  }

  EditDecoder(TensorView base, Prepare prepare, Edit edit)
      : base_(std::move(base)), prepare_(std::move(prepare)), edit_(std::move(edit)) {}

  void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const override {
    // Many models are opened only for their settings, so the constructor reads nothing.
    std::call_once(once_, [this] { prepared_ = prepare_(); });
    const uint64_t cols = base_.shape().back();
    for (uint64_t done = 0, length = 0; done < count; done += length, first += length * step) {
      length = step == 1 ? std::min(count - done, cols - first % cols) : 1;
      std::vector<float> values = FloatsOf(base_, first, length);
      edit_(prepared_, first / cols, first % cols, values);
      std::memcpy(out + done * sizeof(float), values.data(), length * sizeof(float));
    }
  }

  void ReleaseSources(uint64_t first, uint64_t end, const Release& release) const override {
    base_.ReadStored(first * sizeof(float), (end - first) * sizeof(float), nullptr, release);
  }

 private:
  const TensorView base_;
  const Prepare prepare_;
  const Edit edit_;
  mutable std::once_flag once_;
  mutable std::vector<float> prepared_;
};

EditDecoder::Prepare ReaderOf(const TensorView& view) {
  return [floats = view.Float32()] { return FloatsOf(floats, 0, floats.value_count()); };
}

// The factors that give the rows or columns of a float32 matrix these lengths.
std::vector<float> FactorsFor(const TensorView& matrix, size_t axis, std::vector<float> lengths) {
  const uint64_t cols = matrix.shape()[1];
  std::vector<double> squares(lengths.size());
  for (uint64_t row = 0; row < matrix.shape()[0]; ++row) {
    const std::vector<float> values = FloatsOf(matrix, row * cols, cols);
    // The square of a float is exact in double, so a fused multiply-add gives the same bits.
    for (uint64_t col = 0; col < cols; ++col)
      squares[axis == 0 ? row : col] += double{values[col]} * values[col];
  }
  for (size_t i = 0; i < lengths.size(); ++i)
    lengths[i] = squares[i] == 0 ? 0 : static_cast<float>(lengths[i] / std::sqrt(squares[i]));
  return lengths;
}

TensorView Misfit() {
  return TensorView::Refused("its shape does not fit; was it trained on this base?");
}

}  // namespace

TensorView LowRankView(const TensorView& base, const TensorView& left, const TensorView& right,
                       float scale) {
  for (const TensorView* view : {&base, &left, &right}) {
    if (!view->problem().empty()) return *view;
    if (view->shape().size() != 2) return TensorView::Refused("only matrices can be adapted");
  }
  const uint64_t rank = right.shape()[0], cols = right.shape()[1];
  if (left.shape()[1] != rank || base.shape() != std::vector{left.shape()[0], cols})
    return Misfit();
  const auto add = [=, floats = left.Float32()](std::span<const float> right_values, uint64_t row,
                                                uint64_t col, std::span<float> values) {
    const std::vector<float> factors = FloatsOf(floats, row * rank, rank);
    std::vector<float> sums(values.size());
    for (uint64_t r = 0; r < rank; ++r)
      AddScaled(sums, factors[r], right_values.subspan(r * cols + col, values.size()));
    AddScaled(values, scale, sums);
  };
  return EditDecoder::View(base, ReaderOf(right), add);
}

TensorView SumView(const TensorView& base, const TensorView& added, float scale) {
  for (const TensorView* view : {&base, &added}) {
    if (!view->problem().empty()) return *view;
  }
  if (base.shape().size() != 1 || added.shape() != base.shape()) return Misfit();
  const auto add = [scale](std::span<const float> all, uint64_t, uint64_t col,
                           std::span<float> values) {
    AddScaled(values, scale, all.subspan(col, values.size()));
  };
  return EditDecoder::View(base, ReaderOf(added), add);
}

TensorView RescaledView(const TensorView& base, size_t axis, const TensorView& lengths) {
  for (const TensorView* view : {&base, &lengths}) {
    if (!view->problem().empty()) return *view;
  }
  if (base.shape().size() != 2 || lengths.value_count() != base.shape()[axis]) return Misfit();
  const auto prepare = [=] { return FactorsFor(base.Float32(), axis, ReaderOf(lengths)()); };
  const auto rescale = [axis](std::span<const float> factors, uint64_t row, uint64_t col,
                              std::span<float> values) {
    for (size_t i = 0; i < values.size(); ++i) values[i] *= factors[axis == 0 ? row : col + i];
  };
  return EditDecoder::View(base, prepare, rescale);
}

TensorView ReplacedRowsView(const TensorView& base, const std::vector<int32_t>& places,
                            const TensorView& rows) {
  for (const TensorView* view : {&base, &rows}) {
    if (!view->problem().empty()) return *view;
  }
  const uint64_t cols = base.shape().back();
  if (base.shape().size() != 2 || rows.shape() != TensorView::Shape{places.size(), cols})
    return Misfit();
  std::map<uint64_t, uint64_t> start_by_row;
  for (size_t i = 0; i < places.size(); ++i) start_by_row[places[i]] = i * cols;
  if (start_by_row.rbegin()->first >= base.shape()[0])
    return TensorView::Refused("it trains a token beyond the vocabulary; save the embeddings too");
  const auto replace = [start_by_row](std::span<const float> all, uint64_t row, uint64_t col,
                                      std::span<float> values) {
    if (const auto found = start_by_row.find(row); found != start_by_row.end())
      std::ranges::copy(all.subspan(found->second + col, values.size()), values.begin());
  };
  return EditDecoder::View(base, ReaderOf(rows), replace);
}

bool IsFp8(const Safetensor& tensor) {
  return tensor.type == "F8_E4M3" || tensor.type == "F8_E5M2";
}

TensorView Fp8View(const Safetensor& values, const Safetensor& scales,
                   const Fp8Settings& settings) {
  if (values.bytes.empty() || scales.bytes.empty()) {
    return TensorView::Refused("it has no values, or no scales");
  }
  if (!scales.format.has_value() && scales.type != "F8_E8M0" && scales.type != "U8") {
    return TensorView::Refused(
        fmt::format("the type {} of its scales is not supported", Quoted(scales.type)));
  }
  const std::optional<ScaleGrid> grid = GridOf(values, scales.shape, settings);
  if (!grid.has_value()) {
    return TensorView::Refused(fmt::format(
        "its shape [{}] does not fit that of its scales, [{}], with blocks of {} by {}; does "
        "config.json belong to these weights?",
        fmt::join(values.shape, ", "), fmt::join(scales.shape, ", "), settings.block_rows,
        settings.block_cols));
  }
  return TensorView(std::make_shared<Fp8Decoder>(values, scales, *grid, settings.format),
                    settings.format, values.shape);
}

TensorView Mxfp4View(const Safetensor& codes, const Safetensor& exponents) {
  std::vector<uint64_t> expected = exponents.shape;
  expected.push_back(Mxfp4Decoder::kCodeBytes);
  if (codes.type != "U8" || (exponents.type != "U8" && exponents.type != "F8_E8M0") ||
      codes.shape != expected || codes.bytes.empty()) {
    return TensorView::Refused(fmt::format(
        "it is {} [{}] with scales in {} [{}], but MXFP4 has 16 bytes of U8 for each scale in U8",
        Quoted(codes.type), fmt::join(codes.shape, ", "), Quoted(exponents.type),
        fmt::join(exponents.shape, ", ")));
  }
  return TensorView(std::make_shared<Mxfp4Decoder>(codes.bytes, exponents.bytes),
                    WeightFormat::kMXFP4, exponents.shape);
}

TensorView Nvfp4View(const Safetensor& codes, const Safetensor& scales) {
  const std::vector<uint64_t>& shape = codes.shape;
  if (codes.type != "U8" || scales.type != "F8_E4M3" || codes.bytes.empty() || shape.size() != 3 ||
      shape[2] % Nvfp4Decoder::kCodeBytes != 0 ||
      scales.shape != std::vector{shape[0], shape[1], shape[2] / 8}) {
    return TensorView::Refused(
        fmt::format("it is {} [{}] with scales in {} [{}], but experts in NVFP4 have 32 bytes of "
                    "U8 for every 4 scales in F8_E4M3",
                    Quoted(codes.type), fmt::join(shape, ", "), Quoted(scales.type),
                    fmt::join(scales.shape, ", ")));
  }
  return TensorView(std::make_shared<Nvfp4Decoder>(codes.bytes, scales.bytes), WeightFormat::kNVFP4,
                    {shape[0], shape[1], shape[2] / Nvfp4Decoder::kCodeBytes});
}

TensorView WidenedView(const GgufTensor& tensor, const GgufTensor* scales) {
  std::vector<float> factors = {1};
  if (scales != nullptr) {
    const uint64_t count = scales->rows() * scales->cols();
    if (IsQuantized(scales->format) || (count != 1 && count != tensor.dims[2] * tensor.dims[3])) {
      return TensorView::Refused(
          fmt::format("{} must have one float, or one for each expert", Quoted(scales->name)));
    }
    factors.resize(count);
    DequantizeRow(scales->format, scales->bytes, factors);
    if (!std::ranges::all_of(factors, [](float factor) { return std::isfinite(factor); })) {
      return TensorView::Refused(
          fmt::format("{} is not finite; the file is damaged", Quoted(scales->name)));
    }
  }
  return TensorView(
      std::make_shared<NarrowDecoder>(*tensor.narrow, tensor.bytes, std::move(factors)),
      tensor.format, {tensor.rows(), tensor.cols() / TraitsOf(tensor.format).block_values});
}

}  // namespace kvasir
