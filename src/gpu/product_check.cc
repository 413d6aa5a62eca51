#include "gpu/product_check.h"

#include <numeric>
#include <vector>

#include "base/huge_buffer.h"
#include "gpu/matrices.h"
#include "gpu/row_params.h"
#include "kernels/rows/row_ops.h"

namespace kvasir::gpu {
namespace {

// The device memory of one check.
class Buffers {
 public:
  explicit Buffers(Device& device) : device_(device) {}

  template <typename T>
  StatusOr<T*> Take(size_t count) {
    KV_ASSIGN_OR_RETURN(Device::Memory memory, device_.Allocate(count * sizeof(T) + kSlackBytes));
    return reinterpret_cast<T*>(memories_.emplace_back(std::move(memory)).data());
  }

  template <typename T>
  StatusOr<T*> Send(std::span<const T> values) {
    KV_ASSIGN_OR_RETURN(T* const copy, Take<T>(values.size()));
    device_.Copy(copy, values.data(), values.size_bytes());
    device_.Synchronize();
    return copy;
  }

  StatusOr<Matrix> Send(const PackedMatrix& matrix) {
    const std::span<const PackedMatrix> parts(&matrix, 1);
    KV_ASSIGN_OR_RETURN(std::byte* const memory,
                        Take<std::byte>(MatrixBytes(StackOf(parts, nullptr))));
    KV_ASSIGN_OR_RETURN(MatrixSender sender, MatrixSender::Create(device_, {&matrix.format, 1}));
    const Matrix sent = StackOf(parts, memory);
    sender.Send(parts, sent);
    device_.Synchronize();
    return sent;
  }

  std::vector<float> Fetch(const float* values, size_t count) {
    std::vector<float> fetched(count);
    device_.Copy(fetched.data(), values, count * sizeof(float));
    device_.Synchronize();
    return fetched;
  }

 private:
  Device& device_;
  std::vector<Device::Memory> memories_;
};

// The result is [rows][whole panels], with zeros beyond the matrix's outputs.
StatusOr<std::vector<float>> MultiplyOnCpu(const PackedMatrix& matrix, std::span<const float> x) {
  const auto rows = static_cast<uint32_t>(x.size() / matrix.cols);
  KV_ASSIGN_OR_RETURN(const HugeBuffer codes,
                      HugeBuffer::Allocate(ActivationBytes(rows, matrix.cols)));
  const auto input = kvasir::Activations{rows, matrix.cols, x.data(), codes.data()}.OnlyFor(matrix);
  for (uint32_t row = 0; row < rows; ++row) {
    QuantizeRow(x.subspan(size_t{row} * matrix.cols, matrix.cols), row, input);
  }
  const size_t stride = size_t{matrix.panel_count()} * kPanelRows;
  std::vector<float> out(rows * stride);
  MatMulPanels(matrix, input, 0, matrix.panel_count(), Store::kAssign, out.data(), stride);
  return out;
}

}  // namespace

Status CheckProducts(KernelTrial& trial, const Products& products, const PackedMatrix& matrix,
                     std::span<const float> x) {
  constexpr float kEpsilon = 1e-6F;
  Device& device = trial.device();
  const auto normalize = device.Require<NormalizeParams>("normalize");
  Buffers buffers(device);
  KV_ASSIGN_OR_RETURN(const Matrix weights, buffers.Send(matrix));

  const auto rows = static_cast<uint32_t>(x.size() / matrix.cols);
  const std::vector<float> norm(matrix.cols, 0.75F);
  std::vector<float> normalized(x.size());
  for (size_t at = 0; at < x.size(); at += matrix.cols) {
    RmsNorm(x.subspan(at, matrix.cols), norm, kEpsilon, {&normalized[at], matrix.cols});
  }
  NormalizeParams params = {};
  params.to = {.rows = rows, .columns = matrix.cols};
  params.epsilon = kEpsilon;
  params.scale = 1;
  const RowTileBytes bytes = RowTileBytesOf(matrix.format, rows, matrix.cols);
  RowTiles& tiles = TilesFor(InputFormOf(matrix.format), params.to);
  KV_ASSIGN_OR_RETURN(tiles.codes, buffers.Take<uint8_t>(bytes.codes));
  KV_ASSIGN_OR_RETURN(tiles.scales, buffers.Take<uint8_t>(bytes.scales));
  KV_ASSIGN_OR_RETURN(params.x, buffers.Send(x));
  KV_ASSIGN_OR_RETURN(params.norm, buffers.Send<float>(norm));
  KV_ASSIGN_OR_RETURN(params.hidden, buffers.Take<float>(x.size()));
  device.Launch(normalize, {rows, 1, params.warps(), params.shared_bytes()}, params);

  KV_ASSIGN_OR_RETURN(const std::vector<float> expected, MultiplyOnCpu(matrix, normalized));
  const uint32_t stride = weights.panels * kPanelOutputs;
  for (const Products::Variant& variant : products.variants()) {
    KV_ASSIGN_OR_RETURN(float* const out, buffers.Send<float>(std::vector(expected.size(), 1.0F)));
    products.Launch(variant, weights, params.to, out, stride);
    std::vector<float> found = buffers.Fetch(out, expected.size());
    for (size_t at = 0; at < found.size(); at += stride) {
      std::fill(found.data() + at + matrix.rows, found.data() + at + stride, 0.0F);
    }
    KV_RETURN_IF_ERROR(trial.Judge(AreSame(found, expected)));
  }
  return trial.Judge(AreSame(buffers.Fetch(params.hidden, x.size()), normalized));
}

Status CheckEmbeddings(KernelTrial& trial, const PackedMatrix& table) {
  Device& device = trial.device();
  const auto embed = EmbedKernel(device, table.format);
  Buffers buffers(device);
  std::vector<uint32_t> tokens(table.rows);
  std::iota(tokens.begin(), tokens.end(), 0);
  std::vector<float> expected(size_t{table.rows} * table.cols);
  for (const uint32_t token : tokens) {
    UnpackRow(table, token, {&expected[size_t{token} * table.cols], table.cols});
  }
  EmbedParams params = {
      .table = {}, .tokens = nullptr, .token_stride = 1, .scale = 1, .x = nullptr};
  KV_ASSIGN_OR_RETURN(params.table, buffers.Send(table));
  KV_ASSIGN_OR_RETURN(params.tokens, buffers.Send<uint32_t>(tokens));
  KV_ASSIGN_OR_RETURN(params.x, buffers.Take<float>(expected.size()));
  device.Launch(embed, {table.rows, params.table.slabs, 1, 0}, params);
  return trial.Judge(AreSame(buffers.Fetch(params.x, expected.size()), expected));
}

}  // namespace kvasir::gpu
