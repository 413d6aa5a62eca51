#include "hub/tensor_view.h"

#include <fmt/format.h>
#include <fmt/ranges.h>

#include <algorithm>
#include <cstring>
#include <utility>

#include "base/check.h"
#include "gguf/quoted_text.h"

namespace kvasir {

TensorView::TensorView(const Safetensor& tensor) : shape_(tensor.shape) {
  if (shape_.empty()) shape_ = {1};
  if (tensor.adapted) {
    *this = *tensor.adapted;
  } else if (!tensor.format.has_value()) {
    problem_ =
        fmt::format("its type {} is not supported; {}", Quoted(tensor.type), kReadableFolderAdvice);
  } else if (tensor.bytes.empty()) {
    problem_ = "it has no values";
  } else {
    stored_ = *tensor.format;
    pieces_.emplace_back().tensor = tensor.bytes.data();
    SetContiguous();
  }
}

TensorView::TensorView(std::shared_ptr<const Decoder> decoder, WeightFormat format, Shape shape)
    : stored_(format), shape_(std::move(shape)) {
  if (shape_.empty()) shape_ = {1};
  pieces_.emplace_back().decoder = std::move(decoder);
  SetContiguous();
}

TensorView TensorView::Refused(std::string problem) {
  TensorView view;
  view.problem_ = std::move(problem);
  return view;
}

void TensorView::SetContiguous() {
  std::vector<Axis> axes(shape_.size());
  uint64_t stride = TraitsOf(stored_).block_bytes;
  for (size_t i = axes.size(); i-- > 0; stride *= shape_[i]) axes[i] = {shape_[i], stride};
  pieces_[0].axes = std::move(axes);
}

bool TensorView::IsContiguous() const {
  if (pieces_.size() != 1) return false;
  const std::vector<Axis>& axes = pieces_[0].axes;
  uint64_t stride = TraitsOf(stored_).block_bytes;
  for (size_t i = axes.size(); i-- > 0; stride *= axes[i].size) {
    if (axes[i].size > 1 && axes[i].stride != stride) return false;
  }
  return true;
}

bool TensorView::HasOwnAxes() const {
  return pieces_.size() == 1 && !map_ &&
         std::equal(shape_.begin(), shape_.end(), pieces_[0].axes.begin(), pieces_[0].axes.end(),
                    [](uint64_t size, const Axis& axis) { return size == axis.size; });
}

TensorView TensorView::Failed(const std::string& why) const {
  static constexpr char kText[] = "its shape [{}] {}; does config.json belong to these weights?";
  TensorView failed =
      Refused(!problem_.empty() ? problem_ : fmt::format(kText, fmt::join(shape_, ", "), why));
  failed.shape_ = shape_;
  return failed;
}

uint64_t TensorView::value_count() const {
  uint64_t count = 1;
  for (const uint64_t size : shape_) count *= size;
  return count;
}

TensorView TensorView::Concat(const std::vector<TensorView>& views) {
  KV_CHECK(!views.empty());
  TensorView whole = views[0];
  for (size_t i = 1; i < views.size() && whole.problem_.empty(); ++i) {
    const TensorView& view = views[i];
    const bool fits = view.problem_.empty() && view.stored_ == whole.stored_ && !view.map_ &&
                      !whole.map_ &&
                      std::equal(view.shape_.begin() + 1, view.shape_.end(),
                                 whole.shape_.begin() + 1, whole.shape_.end());
    if (!fits) return view.Failed("or its type differs from that of the tensors that it joins");
    whole.shape_[0] += view.shape_[0];
    whole.pieces_.insert(whole.pieces_.end(), view.pieces_.begin(), view.pieces_.end());
  }
  return whole;
}

TensorView TensorView::Stack(const std::vector<TensorView>& views) {
  std::vector<TensorView> layers = views;
  for (TensorView& view : layers) view.shape_.insert(view.shape_.begin(), 1);
  return Concat(layers);
}

TensorView TensorView::Reshape(Shape shape) const {
  KV_CHECK(!shape.empty());
  uint64_t rest = value_count();
  bool fits = problem_.empty() && std::count(shape.begin(), shape.end(), kRest) <= 1;
  for (const uint64_t size : shape) {
    if (size == kRest) continue;
    fits = fits && size != 0 && rest % size == 0;
    if (fits) rest /= size;
  }
  const auto open = std::find(shape.begin(), shape.end(), kRest);
  if (!fits || (open == shape.end() && rest != 1)) {
    return Failed("cannot be divided into the heads or experts of the model");
  }
  if (open != shape.end()) *open = rest;
  TensorView view = *this;
  view.shape_ = std::move(shape);
  if (IsContiguous()) view.SetContiguous();
  return view;
}

TensorView TensorView::Slice(size_t axis, uint64_t begin, uint64_t count) const {
  const uint64_t size = HasOwnAxes() && axis < shape_.size() ? shape_[axis] : 0;
  if (count == kRest) count = size - std::min(size, begin);
  if (begin >= size || count == 0 || count > size - begin) {
    return Failed(fmt::format("is too small in dimension {}", axis));
  }
  TensorView view = *this;
  Piece& piece = view.pieces_[0];
  piece.begin += begin * piece.axes[axis].stride;
  view.shape_[axis] = piece.axes[axis].size = count;
  return view;
}

TensorView TensorView::Swap(size_t axis, size_t other) const {
  if (!HasOwnAxes() || std::max(axis, other) >= shape_.size())
    return Failed("has too few dimensions");
  TensorView view = *this;
  std::swap(view.shape_[axis], view.shape_[other]);
  std::swap(view.pieces_[0].axes[axis], view.pieces_[0].axes[other]);
  return view;
}

TensorView TensorView::Map(std::function<float(float)> function) const {
  KV_CHECK(!map_);
  if (IsQuantized(stored_)) return Failed("is not that of a matrix, but it is quantized");
  TensorView view = *this;
  view.map_ = std::move(function);
  return view;
}

TensorView TensorView::Float32() const {
  if (format() == WeightFormat::kF32) return *this;
  return Map([](float value) { return value; });
}

std::span<const std::byte> TensorView::InPlace() const {
  if (map_ || !IsContiguous() || pieces_[0].decoder) return {};
  // Old files do not pad their header.
  const std::byte* begin = pieces_[0].tensor + pieces_[0].begin;
  if (reinterpret_cast<uintptr_t>(begin) % TraitsOf(stored_).block_bytes != 0) return {};
  return {begin, byte_count()};
}

void TensorView::ReadPiece(const Piece& piece, uint64_t first, uint64_t count, std::byte*& out,
                           const Release& release) const {
  const size_t bytes = TraitsOf(stored_).block_bytes;
  // The innermost axis of several values is copied in runs.
  size_t inner = piece.axes.size() - 1;
  while (inner > 0 && piece.axes[inner].size == 1) --inner;
  const Axis run = piece.axes[inner];
  uint64_t low = UINT64_MAX;
  uint64_t high = 0;
  for (const uint64_t end = first + count; first < end;) {
    uint64_t offset = piece.begin;
    for (uint64_t i = inner + 1, rest = first; i-- > 0; rest /= piece.axes[i].size) {
      offset += rest % piece.axes[i].size * piece.axes[i].stride;
    }
    const uint64_t length = std::min(end - first, run.size - first % run.size);
    low = std::min(low, offset);
    high = std::max(high, offset + (length - 1) * run.stride + bytes);
    first += length;
    if (out == nullptr) continue;
    const std::byte* from = piece.decoder ? nullptr : piece.tensor + offset;
    if (piece.decoder) {
      piece.decoder->Decode(offset / bytes, run.stride / bytes, length, out);
    } else if (run.stride == bytes) {
      std::memcpy(out, from, length * bytes);
    } else if (bytes == 2) {  // With a constant size, memcpy is one instruction.
      for (uint64_t i = 0; i < length; ++i) std::memcpy(out + i * 2, from + i * run.stride, 2);
    } else {
      for (uint64_t i = 0; i < length; ++i) std::memcpy(out + i * 4, from + i * run.stride, 4);
    }
    out += length * bytes;
  }
  if (!release) return;
  if (piece.decoder) return piece.decoder->ReleaseSources(low / bytes, high / bytes, release);
  release({piece.tensor + low, high - low});
}

void TensorView::ReadStored(uint64_t offset, uint64_t bytes, std::byte* out,
                            const Release& release) const {
  uint64_t skipped = offset / TraitsOf(format()).block_bytes;
  uint64_t left = bytes / TraitsOf(format()).block_bytes;
  for (auto piece = pieces_.begin(); left > 0; ++piece) {
    uint64_t size = 1;
    for (const Axis& axis : piece->axes) size *= axis.size;
    const uint64_t first = std::min(skipped, size);
    const uint64_t taken = std::min(size - first, left);
    if (taken > 0) ReadPiece(*piece, first, taken, out, release);
    skipped -= first;
    left -= taken;
  }
}

void TensorView::Read(uint64_t offset, std::span<std::byte> out, const Release& release) const {
  KV_CHECK(problem_.empty());
  KV_CHECK_LE(offset + out.size(), byte_count());
  if (!map_) return ReadStored(offset, out.size(), out.data(), release);
  std::vector<float> values(out.size() / sizeof(float));
  std::vector<std::byte> unmapped(values.size() * TraitsOf(stored_).block_bytes);
  ReadStored(offset, out.size(), unmapped.data(), release);
  DequantizeRow(stored_, unmapped, values);
  for (float& value : values) value = map_(value);
  std::memcpy(out.data(), values.data(), out.size());
}

}  // namespace kvasir
