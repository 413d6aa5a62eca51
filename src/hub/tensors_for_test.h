// Small tensors and short assertions for the tests of hub/.
#ifndef KVASIR_HUB_TENSORS_FOR_TEST_H_
#define KVASIR_HUB_TENSORS_FOR_TEST_H_

#include <gtest/gtest.h>

#include <algorithm>
#include <cstddef>
#include <cstdint>
#include <deque>
#include <numeric>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "hub/safetensors.h"
#include "hub/tensor_view.h"

namespace kvasir {

using Floats = std::vector<float>;

// Owns the bytes. Each tensor has an allocation of its own, so the address sanitizer sees a read beyond it.
class TestTensors {
 public:
  const Safetensor& Add(const std::string& name, const std::string& type,
                        const TensorView::Shape& shape, const std::vector<uint8_t>& bytes) {
    return tensors_.emplace_back(Safetensor{name, type, FindWeightFormat(type), shape,
                                            std::as_bytes(std::span(bytes_.emplace_back(bytes)))});
  }

  const Safetensor& AddFloats(const std::string& name, const TensorView::Shape& shape,
                              const Floats& values) {
    const auto* bytes = reinterpret_cast<const uint8_t*>(values.data());
    return Add(name, "F32", shape, {bytes, bytes + values.size() * sizeof(float)});
  }

  // F32 with the values first, first + 1 and so on.
  const Safetensor& AddCounting(const std::string& name, const TensorView::Shape& shape,
                                float first = 0) {
    size_t count = 1;
    for (const uint64_t size : shape) count *= size;
    Floats values(count);
    std::iota(values.begin(), values.end(), first);
    return AddFloats(name, shape, values);
  }

  std::vector<Safetensor> all() const { return {tensors_.begin(), tensors_.end()}; }

 private:
  std::deque<std::vector<uint8_t>> bytes_;
  std::deque<Safetensor> tensors_;
};

// All values of a view; none if it has a problem. It is read in pieces, which begin in the middle of rows.
inline Floats ValuesOf(const TensorView& view) {
  if (!view.problem().empty()) return {};
  const WeightFormatTraits& format = TraitsOf(view.format());
  std::vector<std::byte> bytes(view.byte_count());
  const size_t piece = size_t{5} * format.block_bytes;
  for (size_t at = 0; at < bytes.size(); at += piece) {
    view.Read(at, std::span(bytes).subspan(at, std::min(piece, bytes.size() - at)), {});
  }
  Floats values(view.value_count() * format.block_values);
  DequantizeRow(view.format(), bytes, values);
  return values;
}

inline testing::AssertionResult Says(std::string_view message, std::string_view part) {
  if (message.find(part) != std::string_view::npos) return testing::AssertionSuccess();
  return testing::AssertionFailure() << "'" << message << "' lacks '" << part << "'";
}

inline testing::AssertionResult Says(const Status& status, std::string_view part) {
  return Says(MessageOf(status), part);
}

}  // namespace kvasir

#endif  // KVASIR_HUB_TENSORS_FOR_TEST_H_
