// The quantized formats with blocks of 32 columns, on the tensor cores. operands.h says what the
// functions do, and kernels/matmul/matmul.inl has the order of the sums.
//
// A slab has four pairs of blocks. For a pair, a lane has eight words of four codes, in the order of
// Mma's operand. Their bits lie in planes of 8, 4, 2 and 1 bits, each as [32 lanes][its words].
//
// Scales are [4 pairs][8 g][2 blocks] words, with 16 bits for each of the lane's outputs: a half, or
// the two bytes of WeightBlock::sub. Then follow the minima of Q4_1 and Q5_1 in the same form, or a
// word for each output with the scales of the super-block.
//
// The scales of a tile are [8 blocks][4 t]{d of two rows, and d times the sums of their codes}.
#ifndef KVASIR_GPU_KERNELS_BLOCK_FORMAT_H_
#define KVASIR_GPU_KERNELS_BLOCK_FORMAT_H_

#include "gpu/kernels/operands.h"

namespace kvasir::gpu {

template <WeightFormat F>
class BlockFormat {
 public:
  static constexpr SlabShape kShape = SlabShapeOf(F);

  __device__ static void Repack(const uint8_t* cpu_panel, uint32_t columns, uint32_t slab,
                                Panel to) {
    const uint8_t* const header =
        cpu_panel + size_t{slab} * (kCpu.header_bytes + 4 * kCpu.pair_bytes);
    const uint32_t g = Lane() / 4;
    if (kHasSuperBlocks && Lane() < kPanelOutputs) {
      At<uint32_t>(to.scales, kScaleBytes + Lane() * 4) =
          F == WeightFormat::kNVFP4 ? At<uint32_t>(header, Lane() * 4)
                                    : At<uint16_t>(header, Lane() * 2) |
                                          uint32_t{At<uint16_t>(header, 32 + Lane() * 2)} << 16;
    }
    for (uint32_t pair = 0; pair < 4; ++pair) {
      const uint8_t* const from = header + kCpu.header_bytes + pair * kCpu.pair_bytes;
      Planes planes = {};
#pragma unroll
      for (uint32_t block = 0; block < 2; ++block) {
        const bool exists = slab * kSpanColumns + pair * 64 + block * 32 < columns;
#pragma unroll
        for (uint32_t i = 0; i < 4 && exists; ++i) {
          Insert(CpuCodes(from, block, 2 * g + i % 2, Lane() % 4 + i / 2 * 4), 4 * block + i,
                 planes);
        }
        if (Lane() % 4 != 0) continue;
        const uint8_t* const scales = from + kCpu.scale_offset + block * kCpu.scale_bytes;
        uint8_t* const word = to.scales + pair * 64 + g * 8 + block * 4;
        At<uint32_t>(word) = exists ? CpuScales(scales, g) : kNoScales;
        if constexpr (kHasPlainMinima) {
          At<uint32_t>(word, kScaleBytes) = exists ? CpuScales(scales + 32, g) : kNoScales;
        }
      }
      ForEachPlane(to.codes, pair, planes, [](auto& stored, const auto& own) { stored = own; });
    }
  }

  template <int kPanels, int kTiles>
  __device__ static void Accumulate(const Operands& in, float2 (&sums)[kPanels][kTiles][2]) {
    // A warp with a small share needs the whole slab's work to hide latencies.
    [[maybe_unused]] constexpr int kPairsAtOnce = kPanels * kTiles <= 2 ? 4 : 1;
    uint2 headers[kPanels];
#pragma unroll
    for (int i = 0; i < kPanels; ++i) headers[i] = HeaderOf(PanelAt(in.weights, i));
#pragma unroll kPairsAtOnce
    for (uint32_t pair = 0; pair < 4; ++pair) {
      uint4 codes[kTiles];
      Pair weights[kPanels];
#pragma unroll
      for (int j = 0; j < kTiles; ++j) {
        codes[j] = LoadMatrices(in.row_codes + j * kTileBytes + pair * 512 + Lane() * 16);
      }
#pragma unroll
      for (int i = 0; i < kPanels; ++i) weights[i] = PairOf(PanelAt(in.weights, i), pair);
#pragma unroll
      for (int block = 0; block < 2; ++block) {
        RowBlock rows[kTiles];
#pragma unroll
        for (int j = 0; j < kTiles; ++j) {
          const uint32_t offset = j * kShape.tile_scale_bytes + (2 * pair + block) * 64;
          rows[j] = RowBlockOf(codes[j], block, in.row_scales + offset);
        }
#pragma unroll
        for (int i = 0; i < kPanels; ++i) {
          const Block own = BlockOf(weights[i], headers[i], block);
#pragma unroll
          for (int j = 0; j < kTiles; ++j) AddBlock(own, rows[j], sums[i][j]);
        }
      }
    }
  }

  template <typename Emit>
  __device__ static void Unpack(Panel panel, uint32_t /*columns*/, uint32_t slab, uint32_t output,
                                Emit emit) {
    if (Lane() / 4 != output / 2) return;
    const bool odd = output % 2 != 0;
    for (uint32_t pair = 0; pair < 4; ++pair) {
      const Pair weights = PairOf(panel, pair);
#pragma unroll
      for (int quarter = 0; quarter < 4; ++quarter) {
        const int half = quarter % 2;
        const Block block = BlockOf(weights, HeaderOf(panel), quarter / 2);
        const uint32_t codes =
            __byte_perm(block.codes[2 * half], block.codes[2 * half + 1], odd ? 0x7654 : 0x3210);
        const float2 scales = block.scales[kScales == 2 ? half : 0];
        const float2 minima =
            kMinima == 0 ? float2{-0.0f, -0.0f} : block.minima[kMinima == 2 ? half : 0];
        for (uint32_t i = 0; i < 4; ++i) {
          const auto value = static_cast<float>(static_cast<int8_t>(codes >> 8 * i) >> kShift);
          emit(slab * kSpanColumns + pair * 64 + quarter * 16 + Lane() % 4 * 4 + i,
               math::Select(odd, scales.y, scales.x) * value +
                   math::Select(odd, minima.y, minima.x));
        }
      }
    }
  }

 private:
  static constexpr WeightFormatTraits kTraits = kWeightFormats[static_cast<size_t>(F)];
  static constexpr matmul::PanelLayout kCpu = matmul::MakeLayout(kTraits);
  static constexpr int kBits = kTraits.code_bits, kScales = kTraits.scales,
                       kMinima = kTraits.minima;
  static constexpr bool kHasTable = kTraits.code_values != nullptr;
  static constexpr bool kHasSuperBlocks = kTraits.has_super_blocks();
  static constexpr bool kHasPlainMinima = kMinima != 0 && !kHasSuperBlocks;
  static constexpr uint32_t kScaleBytes = 256;
  // Blocks beyond the matrix have the scale -0, because adding -0 changes no sum.
  static constexpr uint32_t kNoScales = kHasSuperBlocks ? 0x80808080 : 0x80008000;

  // Codes that are symmetric about a zero code become signed numbers in the top bits of their bytes.
  // So they need no subtraction, and their sums are 2^kShift times too large.
  static constexpr bool kIsSigned = kTraits.zero_code() == 1 << (kBits - 1);
  static constexpr int kShift = kIsSigned ? 8 - kBits : 0;
  // Integer sums begin at kStart. As floats, they are then kMagic + the true sum, and one fused
  // multiply-add scales that sum (kernels/matmul/layout.h).
  static constexpr float kMagic = matmul::kMagic / (1 << kShift);
  static constexpr int32_t kStart = matmul::kMagicBits - (kShift << 23);

  struct Planes {
    Vector<uint32_t, 4> bytes[2], nibbles;
    Vector<uint32_t, 2> pairs;
    uint32_t bits;
  };
  struct Pair {
    Planes planes;
    Vector<uint32_t, 2> scales, minima;
  };
  // Scales and minima are by half, where the format has two.
  struct Block {
    Vector<uint32_t, 4> codes;
    float2 scales[2], minima[2];
  };
  // The same for a lane's two rows.
  struct RowBlock {
    uint32_t codes[2];
    float2 scales, magics;
    float2 sums[2];
  };

  __device__ static Panel PanelAt(Panel first, int i) {
    return {first.codes + i * kShape.code_bytes, first.scales + i * kShape.scale_bytes};
  }

  // Calls visit(the plane in memory, the plane in `planes`).
  template <typename Visit>
  __device__ static void ForEachPlane(uint8_t* codes, uint32_t pair, Planes& planes, Visit visit) {
    codes += pair * kBits * 128;
    const auto next = [&]<typename Plane>(Plane& plane) {
      visit(At<Plane>(codes, Lane() * sizeof(Plane)), plane);
      codes += 32 * sizeof(Plane);
    };
    if constexpr (kBits == 8) next(planes.bytes[0]);
    if constexpr (kBits == 8) next(planes.bytes[1]);
    if constexpr ((kBits & 4) != 0) next(planes.nibbles);
    if constexpr ((kBits & 2) != 0) next(planes.pairs);
    if constexpr ((kBits & 1) != 0) next(planes.bits);
  }

  // In each byte, moves `width` bits from bit `from` to bit `to`, and clears the others.
  __device__ static uint32_t Field(uint32_t word, int width, int from, int to) {
    const uint32_t moved = from > to ? word >> (from - to) : word << (to - from);
    return moved & 0x01010101u * ((1u << width) - 1) << to;
  }

  // Four codes of the CPU's layout: those of group `group` of an output.
  __device__ static uint32_t CpuCodes(const uint8_t* pair, uint32_t block, uint32_t output,
                                      uint32_t group) {
    const auto plane = [&](uint32_t offset, uint32_t width, int to) {
      const uint32_t word = At<uint32_t>(pair, offset + group * width / 8 * 64 + output * 4);
      return Field(word >> group * width % 8, static_cast<int>(width), 0, to);
    };
    const uint32_t planes = kCpu.plane_offset + block * kCpu.plane_bytes;
    uint32_t codes = 0;
    if constexpr (kBits >= 4) codes = plane(block * kCpu.line_bytes, kCpu.line_bits, 0);
    if constexpr ((kBits & 2) != 0) codes |= plane(planes, 2, kBits & 4);
    if constexpr ((kBits & 1) != 0) codes |= plane(planes + 64 * (kBits & 2), 1, kBits & 6);
    return codes;
  }

  __device__ static uint32_t CpuScales(const uint8_t* scales, uint32_t g) {
    if constexpr (!kHasSuperBlocks) return At<uint32_t>(scales, g * 4);
    return __byte_perm(At<uint16_t>(scales, g * 2), At<uint16_t>(scales, 16 + g * 2), 0x5140);
  }

  // Adds word `index` of a pair to its planes.
  __device__ static void Insert(uint32_t codes, uint32_t index, Planes& planes) {
    const int i = static_cast<int>(index);
    if constexpr (kIsSigned) codes ^= 0x01010101u << (kBits - 1);
    if constexpr (kHasTable) {
      planes.nibbles[i / 2] |= __byte_perm(codes | codes >> 4, 0, 0x4420) << i % 2 * 16;
    } else {
      planes.bytes[i / 4][i % 4] = codes;
      planes.nibbles[i / 2] |= Field(codes, 4, 0, i % 2 * 4);
      planes.pairs[i / 4] |= Field(codes, 2, kBits & 4, i % 4 * 2);
      planes.bits |= Field(codes, 1, kBits & 6, i);
    }
  }

  static constexpr uint32_t TableWord(int first) {
    uint32_t word = 0;
    for (int i = 0; i < 4; ++i) {
      word |= uint32_t{static_cast<uint8_t>(kTraits.code_values[first + i])} << 8 * i;
    }
    return word;
  }

  // The inverse of Insert, as the signed bytes that are multiplied.
  __device__ static uint32_t Extract(const Planes& planes, int i) {
    if constexpr (kBits == 8) return planes.bytes[i / 4][i % 4];
    if constexpr (kHasTable) {
      constexpr uint4 kTable = {TableWord(0), TableWord(4), TableWord(8), TableWord(12)};
      const uint32_t word = planes.nibbles[i / 2];
      const uint32_t low_bits = (word & 0x77777777) >> i % 2 * 16;
      const uint32_t high_bits = ((word >> 1 & 0x44444444) | 0x32103210) >> i % 2 * 16;
      return __byte_perm(__byte_perm(kTable.x, kTable.y, low_bits),
                         __byte_perm(kTable.z, kTable.w, low_bits), high_bits);
    }
    uint32_t codes = 0;
    if constexpr ((kBits & 4) != 0) codes = Field(planes.nibbles[i / 2], 4, i % 2 * 4, kShift);
    if constexpr ((kBits & 2) != 0) {
      codes |= Field(planes.pairs[i / 4], 2, i % 4 * 2, kShift + (kBits & 4));
    }
    if constexpr ((kBits & 1) != 0) codes |= Field(planes.bits, 1, i, kShift + (kBits & 6));
    // Subtracts 1 from each byte.
    if constexpr (F == WeightFormat::kQ2_0) codes = (codes + 0x7F7F7F7F) ^ 0x80808080;
    return codes;
  }

  __device__ static uint2 HeaderOf(Panel panel) {
    return kHasSuperBlocks ? At<uint2>(panel.scales, kScaleBytes + Lane() / 4 * 8) : uint2{};
  }

  __device__ static Pair PairOf(Panel panel, uint32_t index) {
    Pair pair = {};
    ForEachPlane(panel.codes, index, pair.planes,
                 [](const auto& stored, auto& own) { own = stored; });
    const uint8_t* const scales = panel.scales + index * 64 + Lane() / 4 * 8;
    pair.scales = At<Vector<uint32_t, 2>>(scales);
    if constexpr (kHasPlainMinima) pair.minima = At<Vector<uint32_t, 2>>(scales, kScaleBytes);
    return pair;
  }

  // Byte `index` of a word, as a float. A conversion would be slower.
  __device__ static float FloatOfByte(uint32_t word, uint32_t index, float zero = 0) {
    return FloatOfBits(__byte_perm(word, BitsOf(0x1p23f), 0x7440 + index)) - (0x1p23f + zero);
  }

  // The scale (x) and the minimum (y) of one half of one output's block, as ScalesOf of
  // kernels/weights/block.h gives them. `byte` is where the output's two bytes begin in `word`.
  __device__ static float2 SmallScales(uint32_t header, uint32_t word, uint32_t byte,
                                       uint32_t half) {
    const float d = FloatOfHalf(header), m = -FloatOfHighHalf(header);
    if constexpr (F == WeightFormat::kNVFP4) {
      const int32_t small = static_cast<int8_t>(word >> 8 * (byte + half));
      return {FloatOfBits(header) * FloatOfHalf(static_cast<uint32_t>(small) << 7 & 0xBFFF), 0};
    } else if constexpr (kMinima == 2) {
      return {d * FloatOfByte(Field(word, 4, 0, 0), byte + half),
              m * FloatOfByte(Field(word, 4, 4, 0), byte + half)};
    } else if constexpr (kMinima == 1) {
      return {d * FloatOfByte(word, byte), m * FloatOfByte(word, byte + 1)};
    } else {
      constexpr float kFactor = kTraits.scale_factor;
      return {d * kFactor * FloatOfByte(word ^ 0x80808080, byte + half, 128), 0};
    }
  }

  __device__ static Block BlockOf(const Pair& pair, uint2 header, int index) {
    Block block = {};
#pragma unroll
    for (int i = 0; i < 4; ++i) block.codes[i] = Extract(pair.planes, 4 * index + i);
    const uint32_t word = pair.scales[index];
    if constexpr (F == WeightFormat::kMXFP4) {
      block.scales[0] = {FloatOfBits(word << 16), FloatOfBits(word & 0xFFFF0000)};
    } else if constexpr (!kHasSuperBlocks) {
      block.scales[0] = {FloatOfHalf(word), FloatOfHighHalf(word)};
      block.minima[0] = {FloatOfHalf(pair.minima[index]), FloatOfHighHalf(pair.minima[index])};
    } else {
#pragma unroll
      for (uint32_t half = 0; half < kScales; ++half) {
        const float2 even = SmallScales(header.x, word, 0, half);
        const float2 odd = SmallScales(header.y, word, 2, half);
        block.scales[half] = {even.x, odd.x};
        block.minima[half] = {even.y, odd.y};
      }
    }
    return block;
  }

  // A row's scale times a sum that began at kStart, rounded once.
  __device__ static float Scaled(int32_t sum, const RowBlock& rows, int row) {
    const float shifted = FloatOfBits(static_cast<uint32_t>(sum));
    return row == 0 ? fmaf(shifted, rows.scales.x, rows.magics.x)
                    : fmaf(shifted, rows.scales.y, rows.magics.y);
  }

  __device__ static RowBlock RowBlockOf(uint4 codes, int block, const uint8_t* scales) {
    const float4 numbers = At<float4>(scales, Lane() % 4 * 16);
    RowBlock rows = {{block == 0 ? codes.x : codes.z, block == 0 ? codes.y : codes.w},
                     {numbers.x, numbers.y},
                     {numbers.x * -kMagic, numbers.y * -kMagic},
                     {{numbers.z, numbers.w}, {}}};
#pragma unroll
    for (int half = 0; half < 2 && kMinima == 2; ++half) {
      int32_t sums[4] = {kStart, kStart, kStart, kStart};
      HalfMma(sums, 0x01010101, 0x01010101, rows.codes[half]);
      rows.sums[half] = {Scaled(sums[0], rows, 0), Scaled(sums[1], rows, 1)};
    }
    return rows;
  }

  // The CPU adds a block's minimum first, but the two minima of halves last.
  __device__ static void AddBlock(const Block& block, const RowBlock& rows, float2 (&sums)[2]) {
    const auto add_minima = [&](int half) {
      const float2 minima = block.minima[half], by = rows.sums[half];
      sums[0] = {fmaf(minima.x, by.x, sums[0].x), fmaf(minima.y, by.x, sums[0].y)};
      sums[1] = {fmaf(minima.x, by.y, sums[1].x), fmaf(minima.y, by.y, sums[1].y)};
    };
    if constexpr (kMinima == 1) add_minima(0);
#pragma unroll
    for (int half = 0; half < kScales; ++half) {
      const Vector<uint32_t, 4>& a = block.codes;
      int32_t exact[4] = {kStart, kStart, kStart, kStart};
      if constexpr (kScales == 1) {
        Mma(exact, {a[0], a[1], a[2], a[3]}, rows.codes[0], rows.codes[1]);
      } else {
        HalfMma(exact, a[2 * half], a[2 * half + 1], rows.codes[half]);
      }
#pragma unroll
      for (int row = 0; row < 2; ++row) {
        sums[row] = {fmaf(Scaled(exact[row], rows, row), block.scales[half].x, sums[row].x),
                     fmaf(Scaled(exact[row + 2], rows, row), block.scales[half].y, sums[row].y)};
      }
    }
    if constexpr (kMinima == 2) {
      add_minima(0);
      add_minima(1);
    }
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_BLOCK_FORMAT_H_
