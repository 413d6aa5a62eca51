// Repacking: file form to panels and back. layout.h says where every byte goes.
#include "kernels/matmul/pack.h"

#include <algorithm>
#include <cstring>

#include "base/check.h"
#include "kernels/matmul/compact.h"
#include "kernels/matmul/layout.h"
#include "kernels/matmul/matmul.h"
#include "kernels/rotated/rotated.h"
#include "kernels/rows/row_ops.h"
#include "kernels/weights/block.h"

namespace kvasir {
namespace {

using matmul::PanelLayout;

const PanelLayout& LayoutOf(WeightFormat format) {
  return matmul::kPanelLayouts.of[static_cast<size_t>(format)];
}

size_t FloatBytes(WeightFormat format) { return format == WeightFormat::kF32 ? 4 : 2; }

// Where one 32-block of a panel lies.
struct BlockPlace {
  size_t header;
  size_t lines;
  size_t planes;
  size_t scales;
};

BlockPlace PlaceOf(const PanelLayout& layout, uint32_t block) {
  const size_t pair = block / 2;
  const size_t half = block % 2;
  const size_t headers = pair / matmul::kPairsPerHeader;
  const size_t start = pair * layout.pair_bytes + (headers + 1) * layout.header_bytes;
  BlockPlace place;
  place.header =
      headers * (matmul::kPairsPerHeader * layout.pair_bytes + size_t{layout.header_bytes});
  place.lines = start + half * layout.line_bytes;
  place.planes = start + layout.plane_offset + half * layout.plane_bytes;
  place.scales = start + layout.scale_offset + half * layout.scale_bytes;
  return place;
}

// A quarter of a line: four rows, with four codes in each word. Every architecture has such registers.
using Quarter = uint32_t __attribute__((vector_size(16)));

// Sets groups[g] to k-group first + g of four rows: a transposition of 4 x 4 words.
void GroupsOf(const WeightBlock* rows, int first, Quarter* groups) {
  Quarter row[4];
  for (int i = 0; i < 4; ++i) std::memcpy(&row[i], rows[i].q + 4 * first, sizeof(Quarter));
  const Quarter low[] = {__builtin_shufflevector(row[0], row[1], 0, 4, 1, 5),
                         __builtin_shufflevector(row[2], row[3], 0, 4, 1, 5)};
  const Quarter high[] = {__builtin_shufflevector(row[0], row[1], 2, 6, 3, 7),
                          __builtin_shufflevector(row[2], row[3], 2, 6, 3, 7)};
  groups[0] = __builtin_shufflevector(low[0], low[1], 0, 1, 4, 5);
  groups[1] = __builtin_shufflevector(low[0], low[1], 2, 3, 6, 7);
  groups[2] = __builtin_shufflevector(high[0], high[1], 0, 1, 4, 5);
  groups[3] = __builtin_shufflevector(high[0], high[1], 2, 3, 6, 7);
}

// Writes kBits bits of each code, from bit `from` on, to kBits lines. Each line takes 8 / kBits groups.
template <int kBits>
void WriteBits(const Quarter (&groups)[8], int from, uint8_t* lines) {
  constexpr int kGroups = 8 / kBits;
  constexpr uint32_t kMask = 0x01010101u * ((1u << kBits) - 1);
  for (int line = 0; line < kBits; ++line) {
    Quarter bytes = {};
    for (int g = 0; g < kGroups; ++g) {
      bytes |= (groups[line * kGroups + g] >> from & kMask) << g * kBits;
    }
    std::memcpy(lines + 64 * line, &bytes, sizeof bytes);
  }
}

// Writes one 32-block of all rows of a panel.
void WriteBlocks(WeightFormat format, const PanelLayout layout,
                 const WeightBlock (&rows)[kPanelRows], const BlockPlace place, uint8_t* panel) {
  const int pair_bits = layout.plane_bits & 2;
  for (uint32_t row = 0; row < kPanelRows; row += 4) {
    Quarter groups[8];
    GroupsOf(rows + row, 0, groups);
    GroupsOf(rows + row, 4, groups + 4);
    uint8_t* lines = panel + place.lines + row * 4;
    uint8_t* planes = panel + place.planes + row * 4;
    if (layout.line_bits == 8) WriteBits<8>(groups, 0, lines);
    if (layout.line_bits == 4) WriteBits<4>(groups, 0, lines);
    if (pair_bits != 0) WriteBits<2>(groups, layout.line_bits, planes);
    if (layout.plane_bits % 2 != 0) {
      WriteBits<1>(groups, layout.line_bits + pair_bits, planes + 64 * pair_bits);
    }
  }
  uint8_t* scales = panel + place.scales;
  for (uint32_t row = 0; row < kPanelRows; ++row) {
    const WeightBlock& block = rows[row];
    if (layout.header_bytes != 0) {
      if (format == WeightFormat::kNVFP4) {
        std::memcpy(panel + place.header + 4 * row, &block.outer, 4);
      } else {
        std::memcpy(panel + place.header + 2 * row, &block.d, 2);
        std::memcpy(panel + place.header + 32 + 2 * row, &block.m, 2);  // Zero for those without.
      }
      scales[row] = block.sub[0];
      scales[16 + row] = block.sub[1];
    } else {
      std::memcpy(scales + 2 * row, &block.d, 2);
      if (layout.scale_bytes == 64) std::memcpy(scales + 32 + 2 * row, &block.m, 2);
    }
  }
}

uint8_t* PanelAt(std::span<std::byte> packed, size_t panel_bytes, uint32_t panel) {
  return reinterpret_cast<uint8_t*>(packed.data()) + panel * panel_bytes;
}

void PackFloats(size_t value_bytes, const std::byte* row_bytes, uint32_t cols, uint32_t row,
                uint8_t* panel) {
  for (uint32_t k = 0; k < cols; ++k) {
    std::memcpy(panel + (size_t{k} * kPanelRows + row) * value_bytes, row_bytes + k * value_bytes,
                value_bytes);
  }
}

}  // namespace

size_t PackedPanelBytes(WeightFormat format, uint32_t cols) {
  KV_CHECK_EQ(cols % TraitsOf(format).block_values, 0u);
  if (format == WeightFormat::kR8) return rotated::PanelBytes(cols);
  if (!IsQuantized(format)) return (cols * kPanelRows * FloatBytes(format) + 63) / 64 * 64;
  const PanelLayout& layout = LayoutOf(format);
  const size_t pairs = (cols / kBlockValues + 1) / 2;
  const size_t headers = (pairs + matmul::kPairsPerHeader - 1) / matmul::kPairsPerHeader;
  return pairs * layout.pair_bytes + headers * layout.header_bytes;
}

void PackPanels(WeightFormat format, std::span<const std::byte> file, uint32_t rows, uint32_t cols,
                uint32_t panel_begin, uint32_t panel_end, std::span<std::byte> packed) {
  const size_t row_bytes = FileRowBytes(format, cols);
  const size_t panel_bytes = PackedPanelBytes(format, cols);
  const uint32_t panel_count = (rows + kPanelRows - 1) / kPanelRows;
  const PanelLayout& layout = LayoutOf(format);
  KV_CHECK_EQ(file.size(), rows * row_bytes);
  KV_CHECK_EQ(packed.size(), panel_count * panel_bytes);
  KV_CHECK_LE(panel_end, panel_count);
  for (uint32_t panel = panel_begin; panel < panel_end; ++panel) {
    uint8_t* out = PanelAt(packed, panel_bytes, panel);
    std::memset(out, 0, panel_bytes);
    const uint32_t first_row = panel * kPanelRows;
    const uint32_t row_count = std::min(kPanelRows, rows - first_row);
    if (InputFormOf(format) != InputForm::kBlocks) {
      for (uint32_t r = 0; r < row_count; ++r) {
        const std::byte* const row = file.data() + (first_row + r) * row_bytes;
        if (format == WeightFormat::kR8) {
          rotated::PackRow(row, cols, r, &packed[panel * panel_bytes]);
        } else {
          PackFloats(FloatBytes(format), row, cols, r, out);
        }
      }
      continue;
    }
    WeightBlock blocks[kPanelRows] = {};  // Rows beyond the matrix stay zero.
    // The processor does not prefetch 16 short rows at once. So each block fetches a share of the next panel.
    const size_t share = kPanelRows * row_bytes / (cols / kBlockValues);
    size_t ahead = (first_row + row_count) * row_bytes;
    for (uint32_t b = 0; b < cols / kBlockValues; ++b) {
      for (const size_t end = std::min(file.size(), ahead + share); ahead < end; ahead += 64) {
        __builtin_prefetch(file.data() + ahead, 0, 2);
      }
      ReadFileBlocks(format, file.data() + first_row * row_bytes, row_bytes, b,
                     {blocks, row_count});
      WriteBlocks(format, layout, blocks, PlaceOf(layout, b), out);
    }
  }
}

void PackPanels(const PackedMatrix& shape, std::span<const std::byte> file,
                std::span<std::byte> packed) {
  const size_t row_bytes = FileRowBytes(shape.format, shape.cols);
  const auto rows = static_cast<uint32_t>(file.size() / row_bytes);
  const uint32_t panels = (rows + kPanelRows - 1) / kPanelRows;
  if (shape.book == CodeBook::kNone)
    return PackPanels(shape.format, file, rows, shape.cols, 0, panels, packed);
  KV_CHECK_EQ(packed.size(), panels * PackedPanelBytes(shape));
  for (uint32_t row = 0; row < rows; row += kPanelRows) {
    compact::PackPanel(shape,
                       file.subspan(row * row_bytes, std::min(kPanelRows, rows - row) * row_bytes),
                       &packed[row / kPanelRows * PackedPanelBytes(shape)]);
  }
}

WeightBlock ReadPackedBlock(const PackedMatrix& matrix, uint32_t row, uint32_t block) {
  const uint8_t* panel = reinterpret_cast<const uint8_t*>(matrix.bytes) +
                         row / kPanelRows * PackedPanelBytes(matrix.format, matrix.cols);
  const uint32_t lane = row % kPanelRows;
  const PanelLayout& layout = LayoutOf(matrix.format);
  const BlockPlace place = PlaceOf(layout, block);
  const uint8_t* lines = panel + place.lines + lane * 4;
  const uint8_t* planes = panel + place.planes + lane * 4;
  const uint8_t* scales = panel + place.scales;
  const int pair_bits = layout.plane_bits & 2;
  WeightBlock out = {};
  for (uint32_t k = 0; k < kBlockValues; ++k) {
    const uint32_t g = k / 4;
    uint32_t q = 0;
    if (layout.line_bits == 8) {
      q = lines[64 * g + k % 4];
    } else if (layout.line_bits == 4) {
      q = (lines[64 * (g / 2) + k % 4] >> (g % 2 * 4)) & 15u;
    }
    if (pair_bits != 0) {
      q |= ((planes[64 * (g / 4) + k % 4] >> (g % 4 * 2)) & 3u) << layout.line_bits;
    }
    if (layout.plane_bits % 2 != 0) {
      q |= ((planes[64 * pair_bits + k % 4] >> g) & 1u) << (layout.line_bits + pair_bits);
    }
    out.q[k] = static_cast<uint8_t>(q);
  }
  if (layout.header_bytes != 0) {
    if (matrix.format == WeightFormat::kNVFP4) {
      std::memcpy(&out.outer, panel + place.header + 4 * lane, 4);
    } else {
      std::memcpy(&out.d, panel + place.header + 2 * lane, 2);
      std::memcpy(&out.m, panel + place.header + 32 + 2 * lane, 2);
    }
    out.sub[0] = scales[lane];
    out.sub[1] = scales[16 + lane];
  } else {
    std::memcpy(&out.d, scales + 2 * lane, 2);
    if (layout.scale_bytes == 64) std::memcpy(&out.m, scales + 32 + 2 * lane, 2);
  }
  return out;
}

void UnpackRow(const PackedMatrix& matrix, uint32_t row, std::span<float> out) {
  KV_CHECK_LT(row, matrix.rows);
  KV_CHECK_EQ(out.size(), size_t{matrix.cols});
  if (matrix.book != CodeBook::kNone) {
    const uint32_t panel = row / kPanelRows;
    return UnpackRow(compact::WidenPanels(matrix, panel, panel + 1), row % kPanelRows, out);
  }
  if (InputFormOf(matrix.format) == InputForm::kBlocks) {
    for (uint32_t b = 0; b < matrix.cols / kBlockValues; ++b) {
      DequantizeBlock(matrix.format, ReadPackedBlock(matrix, row, b),
                      &out[size_t{b} * kBlockValues]);
    }
    return;
  }
  const size_t value_bytes = FloatBytes(matrix.format);
  const std::byte* panel =
      matrix.bytes + row / kPanelRows * PackedPanelBytes(matrix.format, matrix.cols);
  if (matrix.format == WeightFormat::kR8) return rotated::UnpackRow(panel, row % kPanelRows, out);
  for (uint32_t k = 0; k < matrix.cols; ++k) {
    const std::byte* p = panel + (size_t{k} * kPanelRows + row % kPanelRows) * value_bytes;
    if (matrix.format == WeightFormat::kF32) {
      std::memcpy(&out[k], p, 4);
    } else {
      uint16_t bits = 0;
      std::memcpy(&bits, p, 2);
      out[k] = matrix.format == WeightFormat::kBF16 ? FloatFromBf16(bits) : FloatFromHalf(bits);
    }
  }
}

}  // namespace kvasir
