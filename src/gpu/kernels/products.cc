// The kernels for matrices of every format: repacking, products, and embeddings.
#include <type_traits>

#include "gpu/kernels/block_format.h"
#include "gpu/kernels/float_format.h"
#include "gpu/kernels/rotated_format.h"

namespace kvasir::gpu {
namespace {

template <WeightFormat F>
using FormatOf =
    std::conditional_t<F == WeightFormat::kR8, RotatedFormat,
                       std::conditional_t<kWeightFormats[static_cast<size_t>(F)].is_quantized(),
                                          BlockFormat<F>, FloatFormat<F>>>;

template <typename Format>
__device__ void Repack(const RepackParams& p) {
  Format::Repack(p.panels + blockIdx.y * p.panel_bytes, p.to.columns, blockIdx.x,
                 PanelOf<Format>(p.to, blockIdx.x, p.first_panel + blockIdx.y));
}

template <typename Format>
__device__ void Embed(const EmbedParams& p) {
  const uint32_t token = p.tokens[blockIdx.x * p.token_stride];
  float* const x = p.x + size_t{blockIdx.x} * p.table.columns;
  Format::Unpack(PanelOf<Format>(p.table, blockIdx.y, token / kPanelOutputs), p.table.columns,
                 blockIdx.y, token % kPanelOutputs, [&](uint32_t column, float value) {
                   if (column < p.table.columns) x[column] = value * p.scale;
                 });
}

// A warp keeps its sums for all columns, because their order matters. Meanwhile the slabs of
// weights and rows stream through a ring of slots in shared memory.
template <typename Format, Tiling T>
class Product {
 public:
  __device__ static void Run(const ProductParams& p) {
    static_assert(T.slots * sizeof(Slot) == T.shared_bytes(kShape));
    const Shares<T.block_panels(), T.block_tiles() * kShape.tile_rows> shares(p);
    if (blockIdx.x >= shares.count()) return;
    const Share share = shares[blockIdx.x];
    if (share.first_row < share.end_row) Product(p, share).Multiply();
  }

 private:
  static constexpr SlabShape kShape = Format::kShape;
  static constexpr uint32_t kCodeBytes = T.block_panels() * kShape.code_bytes;
  static constexpr uint32_t kScaleBytes = T.block_panels() * kShape.scale_bytes;
  static constexpr uint32_t kRowCodeBytes = T.block_tiles() * kTileBytes;
  static constexpr uint32_t kRowScaleBytes = T.block_tiles() * kShape.tile_scale_bytes;

  struct Slot {
    uint8_t bytes[kCodeBytes + kScaleBytes + kRowCodeBytes + kRowScaleBytes];

    __device__ uint8_t* codes() { return bytes; }
    __device__ uint8_t* scales() { return codes() + kCodeBytes; }
    __device__ uint8_t* row_codes() { return scales() + kScaleBytes; }
    __device__ uint8_t* row_scales() { return row_codes() + kRowCodeBytes; }
  };

  __device__ Product(const ProductParams& p, const Share& share)
      : p_(p), share_(share), tiles_(DivideUp(p.rows, kShape.tile_rows)) {}

  __device__ static Slot& SlotOf(uint32_t slab) {
    return At<Slot>(SharedMemory(), slab % T.slots * sizeof(Slot));
  }

  template <uint32_t kBytes>
  __device__ static void Copy(uint8_t* to, const uint8_t* from) {
    constexpr uint32_t kRound = 16 * T.threads();
    const uint32_t own = 16 * threadIdx.x;
#pragma unroll
    for (uint32_t at = 0; at < kBytes; at += kRound) {
      if (at + kRound <= kBytes || at + own < kBytes) CopyAsync(to + own + at, from + own + at);
    }
  }

  __device__ void CopyWeights(uint32_t slab) const {
    if (slab >= p_.weights.slabs) return;
    const Panel from = PanelOf<Format>(share_.weights, slab, share_.first_panel);
    Copy<kCodeBytes>(SlotOf(slab).codes(), from.codes);
    Copy<kScaleBytes>(SlotOf(slab).scales(), from.scales);
  }

  __device__ void CopyRows(uint32_t slab) const {
    if (slab >= p_.weights.slabs) return;
    const size_t tile = size_t{slab} * tiles_ + share_.first_row / kShape.tile_rows;
    // In a single tile, a thread copies the same row of each piece. Most of them may not exist.
    const uint32_t own_row = kShape.tile_rows == 8 ? Lane() % 8 : Lane() / 4 % 4;
    if (T.block_tiles() > 1 || share_.first_row + own_row < share_.end_row) {
      Copy<kRowCodeBytes>(SlotOf(slab).row_codes(), p_.x.codes + tile * kTileBytes);
    }
    Copy<kRowScaleBytes>(SlotOf(slab).row_scales(), p_.x.scales + tile * kShape.tile_scale_bytes);
  }

  __device__ void Multiply() const {
#pragma unroll 1
    for (uint32_t slab = 0; slab + 1 < T.slots; ++slab) {
      CopyWeights(slab);
      CopyRows(slab);
      CommitCopies();
    }
    const uint32_t panel = Warp() % T.across * T.panels, tile = Warp() / T.across * T.tiles;
    float2 sums[T.panels][T.tiles][kShape.tile_rows / 4] = {};
    for (uint32_t slab = 0; slab < p_.weights.slabs; ++slab) {
      WaitForCopies<T.slots - 2>();
      __syncthreads();  // Now this slab is complete, and no warp reads the one before it.
      CopyWeights(slab + T.slots - 1);
      CopyRows(slab + T.slots - 1);
      CommitCopies();
      Slot& slot = SlotOf(slab);
      Format::Accumulate(
          {{slot.codes() + panel * kShape.code_bytes, slot.scales() + panel * kShape.scale_bytes},
           slot.row_codes() + tile * kTileBytes,
           slot.row_scales() + tile * kShape.tile_scale_bytes},
          sums);
    }
#pragma unroll
    for (uint32_t i = 0; i < T.panels; ++i) {
      StoreSums(p_, share_.first_panel + panel + i, share_.first_row + tile * kShape.tile_rows,
                share_.end_row, sums[i]);
    }
  }

  const ProductParams& p_;
  const Share& share_;
  const uint32_t tiles_;
};

__device__ void MeasureReads(const MeasureParams& p) {
  uint32_t sum = 0;
  const uint64_t stride = uint64_t{gridDim.x} * WarpCount() * 4096;
  for (uint64_t at = (uint64_t{blockIdx.x} * WarpCount() + Warp()) * 4096; at < p.bytes;
       at += stride) {
#pragma unroll
    for (uint32_t i = 0; i < 8; ++i) {
      const uint4 words = At<uint4>(p.memory, at + i * 512 + Lane() * 16);
      sum ^= words.x ^ words.y ^ words.z ^ words.w;
    }
  }
  if (sum == 0x12345678) *p.out = sum;
}

__device__ void MeasureProducts(const MeasureParams& p) {
  int32_t sums[8][4] = {};
  for (uint32_t round = 0; round < p.rounds; ++round) {
#pragma unroll
    for (uint32_t i = 0; i < 8; ++i) Mma(sums[i], {Lane(), Lane(), Lane(), Lane()}, i, i);
  }
  int32_t sum = 0;
#pragma unroll
  for (const int32_t(&four)[4] : sums) sum ^= four[0] ^ four[1] ^ four[2] ^ four[3];
  if (sum == 0x12345678) *p.out = 1;
}

}  // namespace

#define FORMAT(name) FormatOf<WeightFormat::k##name>
#define PRODUCT(format, name, blocks, ...)                                                  \
  KVASIR_KERNEL(multiply_##format##_##name, ProductParams, (Tiling{__VA_ARGS__}.threads()), \
                blocks, Product<FORMAT(format), Tiling{__VA_ARGS__}>::Run)
#define MATRIX_KERNELS(format)                                                \
  KVASIR_KERNEL(repack_##format, RepackParams, 32, 1, Repack<FORMAT(format)>) \
  KVASIR_KERNEL(embed_##format, EmbedParams, 32, 1, Embed<FORMAT(format)>)
#define FLOAT_KERNELS(unused, format, ...) \
  MATRIX_KERNELS(format) KVASIR_FLOAT_TILINGS(PRODUCT, format)
#define QUANTIZED_KERNELS(unused, format, ...) \
  MATRIX_KERNELS(format) KVASIR_QUANTIZED_TILINGS(PRODUCT, format)
#define TUNED_KERNELS(unused, format) KVASIR_TUNED_TILINGS(PRODUCT, format)

KVASIR_BEGIN_KERNELS(kProductKernels)
KVASIR_WEIGHT_FORMATS(FLOAT_KERNELS, QUANTIZED_KERNELS, )
QUANTIZED_KERNELS(, R8, )
KVASIR_TUNED_FORMATS(TUNED_KERNELS, )
KVASIR_KERNEL(measure_reads, MeasureParams, 256, 1, MeasureReads)
KVASIR_KERNEL(measure_products, MeasureParams, 256, 1, MeasureProducts)
KVASIR_END_KERNELS

}  // namespace kvasir::gpu
