// TensorView: the values of a folder's tensors in another order, described without copying them.
//
// The operations are those of NumPy: shapes have the contiguous dimension last, and one size may be
// kRest. An operation that does not fit the shape gives a view whose problem() says so, and further
// operations pass that on. Invariant: a view without a problem reads only inside its tensors.
// In a quantized format, a whole block counts as one value. Thread: immutable.
#ifndef KVASIR_HUB_TENSOR_VIEW_H_
#define KVASIR_HUB_TENSOR_VIEW_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "hub/safetensors.h"
#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr uint64_t kRest = UINT64_MAX;  // The size that the other sizes leave.

class TensorView {
 public:
  using Shape = std::vector<uint64_t>;
  using Release = std::function<void(std::span<const std::byte>)>;

  // Computes the values of a tensor that is stored in another type (tensor_decoders.h).
  class Decoder {
   public:
    virtual ~Decoder() = default;
    // Writes the `count` values with the indices first, first + step and so on.
    virtual void Decode(uint64_t first, uint64_t step, uint64_t count, std::byte* out) const = 0;
    // Calls `release` with the parts of files behind the values [first, end).
    virtual void ReleaseSources(uint64_t first, uint64_t end, const Release& release) const = 0;
  };

  explicit TensorView(const Safetensor& tensor);  // Its bytes must outlive all views.
  // REQUIRES: no size is 0.
  TensorView(std::shared_ptr<const Decoder> decoder, WeightFormat format, Shape shape);
  static TensorView Refused(std::string problem);

  // The views one after the other along their first dimension, or along a new first one.
  static TensorView Concat(const std::vector<TensorView>& views);
  static TensorView Stack(const std::vector<TensorView>& views);

  // The same values in the same order. If the view is reordered or joined, Slice and Swap cannot follow.
  TensorView Reshape(Shape shape) const;
  TensorView Slice(size_t axis, uint64_t begin, uint64_t count = kRest) const;
  TensorView Swap(size_t axis, size_t other) const;
  // Float32 values that went through `function`. Only Reshape can follow.
  TensorView Map(std::function<float(float)> function) const;
  TensorView Float32() const;

  const std::string& problem() const { return problem_; }  // Empty if there is none.
  const Shape& shape() const { return shape_; }
  WeightFormat format() const { return map_ ? WeightFormat::kF32 : stored_; }
  uint64_t value_count() const;
  uint64_t byte_count() const { return value_count() * TraitsOf(format()).block_bytes; }

  // The bytes in the file, if they are the view's as they lie there; otherwise empty.
  std::span<const std::byte> InPlace() const;
  // Fills `out` with the view's bytes from `offset` on, both in whole values. Calls `release` with the
  // parts of files that it has read. REQUIRES: no problem; the range lies within byte_count().
  void Read(uint64_t offset, std::span<std::byte> out, const Release& release) const;
  // As Read, but before Map. If `out` is null, it only calls `release`.
  void ReadStored(uint64_t offset, uint64_t bytes, std::byte* out, const Release& release) const;

 private:
  struct Axis {
    uint64_t size;
    uint64_t stride;  // Bytes.
  };
  struct Piece {
    const std::byte* tensor = nullptr;  // Null if there is a decoder.
    std::shared_ptr<const Decoder> decoder;
    uint64_t begin = 0;      // Bytes from the tensor's first value.
    std::vector<Axis> axes;  // Not empty.
  };

  TensorView() = default;
  TensorView Failed(const std::string& why) const;
  void SetContiguous();
  bool IsContiguous() const;
  bool HasOwnAxes() const;
  void ReadPiece(const Piece& piece, uint64_t first, uint64_t count, std::byte*& out,
                 const Release& release) const;

  std::string problem_;
  WeightFormat stored_ = WeightFormat::kF32;
  Shape shape_ = {1};
  std::vector<Piece> pieces_;  // Their values, one piece after the other, are the view's.
  std::function<float(float)> map_;
};

}  // namespace kvasir

#endif  // KVASIR_HUB_TENSOR_VIEW_H_
