#include "kernels/matmul/compact.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <functional>
#include <utility>
#include <vector>

#include "kernels/matmul/compact_layout.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/iq3_grids.h"
#include "kernels/weights/narrow_formats.h"
#include "kernels/weights/narrow_grids.h"

namespace kvasir::compact {
namespace {

constexpr uint32_t kBlockWords = 64;  // In the lines of a wide 32-block.

// Four rows of a line. Every architecture has such registers.
using FourWords = uint32_t __attribute__((vector_size(16)));

using RowBytes = uint8_t __attribute__((vector_size(kPanelRows)));

// Joins the low bytes and the top bits of entry e.
template <BookLayout kBook>
inline void JoinIndices(const uint8_t* block, uint32_t e, uint16_t (&indices)[kPanelRows]) {
  const uint32_t bit = e * kBook.top_bits;
  RowBytes low, top;
  std::memcpy(&low, block + e * kPanelRows, sizeof low);
  std::memcpy(&top, block + kBook.tops_at + bit / 8 * kPanelRows, sizeof top);
  top = top >> bit % 8 & uint8_t{(1U << kBook.top_bits) - 1};
  const RowBytes halves[] = {
      __builtin_shufflevector(low, top, 0, 16, 1, 17, 2, 18, 3, 19, 4, 20, 5, 21, 6, 22, 7, 23),
      __builtin_shufflevector(low, top, 8, 24, 9, 25, 10, 26, 11, 27, 12, 28, 13, 29, 14, 30, 15,
                              31)};
  std::memcpy(indices, halves, sizeof halves);
}

template <BookLayout kBook>
inline void WidenCodes(const uint32_t* words, const uint8_t* __restrict block,
                       uint8_t* __restrict lines) {
  uint16_t indices[kBook.entries][kPanelRows];
  if constexpr (kBook.top_bits != 0) {
#pragma GCC unroll 8
    for (uint32_t e = 0; e < kBook.entries; ++e) JoinIndices<kBook>(block, e, indices[e]);
    __asm__("" : "+m"(indices));  // Loads are faster than taking them out of registers.
  }
  const auto entry = [&](uint32_t e, uint32_t row) {
    return words[kBook.top_bits == 0 ? block[e * kPanelRows + row] : indices[e][row]];
  };
#pragma GCC unroll 4
  for (uint32_t row = 0; row < kPanelRows; row += 4) {
    FourWords signs = {};
    if (kBook.has_signs) std::memcpy(&signs, block + kBook.signs_at + 4 * row, sizeof signs);
    const auto four = [&](uint32_t e) {
      return FourWords{entry(e, row), entry(e, row + 1), entry(e, row + 2), entry(e, row + 3)};
    };
#pragma GCC unroll 4
    for (uint32_t j = 0; j < 4; ++j) {
      FourWords codes = kBook.entries == 4 ? four(j) : four(2 * j) | four(2 * j + 1) << 4;
      codes |= signs << j & kSignBits;
      std::memcpy(lines + 64 * j + 4 * row, &codes, sizeof codes);
    }
  }
}

template <BookLayout kBook>
inline void WidenScales(const uint8_t* __restrict nibbles, uint8_t* __restrict scales) {
  constexpr uint32_t kCount = 8 * kBook.scales;
#pragma GCC unroll 1
  for (uint32_t i = 0; i < kCount; ++i) {
    scales[i] = static_cast<uint8_t>((nibbles[i] << 1 & 30) | 1);
    scales[kCount + i] = static_cast<uint8_t>(nibbles[i] >> 3 | 1);
  }
  // IQ_WIDE has a scale for each half. The IQ3 formats do not read the second one.
  if (kBook.scales == 1) std::memcpy(scales + kPanelRows, scales, kPanelRows);
}

template <BookLayout kBook>
void WidenPanel(const uint32_t* words, const uint8_t* from, uint32_t cols, uint8_t* to) {
  for (uint32_t col = 0; col < cols; col += kSuperCols, to += kWideSuperBytes) {
    std::memcpy(to, from, kHeaderBytes);
    from += kHeaderBytes;
    for (size_t block = 0; block < kSuperBlocks; ++block, from += kBook.block_bytes) {
      for (size_t at = 0; at < kBook.block_bytes; at += 64) {
        __builtin_prefetch(from + matmul::kNearBytes + at);
      }
      WidenCodes<kBook>(words, from, to + WideLines(block));
      WidenScales<kBook>(from + kBook.scales_at, to + WideScales(block));
    }
  }
}

// An entry of a grid has `count` digits in `base`.
struct Grid {
  std::span<const uint16_t> entries;
  uint32_t base;
  uint32_t count;
};

// The entries as words (compact_layout.h), with symbol(digit) in place of each digit.
template <typename Symbol>
void AppendWords(const Grid& grid, const Symbol& symbol, std::vector<uint32_t>& words) {
  for (uint32_t digits : grid.entries) {
    uint32_t word = 0;
    for (uint32_t i = 0; i < grid.count; ++i, digits /= grid.base) {
      word |= static_cast<uint32_t>(symbol(digits % grid.base)) << (i % 4 * 8 + i / 4 * 4);
    }
    words.push_back(word);
  }
}

// The tables of a code book, and a hash table that finds the index of an entry.
class Book {
 public:
  Book(const BookLayout& layout, const Grid& grid) {
    const int8_t* const values = TraitsOf(layout.wide).code_values;
    if (layout.has_signs) {
      AppendWords(grid, std::identity(), codes_);
      const auto factor = [&](uint32_t code) {
        return grid.count == 4 ? static_cast<uint32_t>(values[code]) : code;
      };
      AppendWords(grid, factor, factors_);
    } else {
      for (const auto& shifted : kIq1Codes) {
        const auto code = [&](uint32_t digit) { return shifted[digit]; };
        const auto factor = [&](uint32_t digit) { return (values[code(digit)] + kIq1Offset) / 2; };
        AppendWords(grid, code, codes_);
        AppendWords(grid, factor, factors_);
      }
    }
    for (size_t i = 0; i < codes_.size(); ++i) {
      slots_[SlotOf(codes_[i])] = static_cast<uint16_t>(i + 1);
    }
  }

  const uint32_t* codes() const { return codes_.data(); }
  const uint32_t* factors() const { return factors_.data(); }
  // Only the zeros that fill up a panel may be in no book. They get the index 0, and keep the scale 0.
  uint32_t IndexOf(uint32_t codes) const {
    return std::max<uint32_t>(slots_[SlotOf(codes)], 1) - 1;
  }

 private:
  static constexpr uint32_t kSlotBits = 14;

  size_t SlotOf(uint32_t word) const {
    size_t slot = word * 0x9E3779B1U >> (32 - kSlotBits);
    while (slots_[slot] != 0 && codes_[slots_[slot] - 1] != word) slot = (slot + 1) % slots_.size();
    return slot;
  }

  std::vector<uint32_t> codes_;
  std::vector<uint32_t> factors_;
  std::vector<uint16_t> slots_ = std::vector<uint16_t>(1U << kSlotBits);  // An index plus 1, or 0.
};

size_t NumberOf(CodeBook book) { return static_cast<size_t>(book) - 1; }

const BookLayout& LayoutOf(CodeBook book) { return kBookLayouts[NumberOf(book)]; }

const Book& BookOf(CodeBook book) {
  static const std::vector<Book> kBooks = [] {
    constexpr Grid kGrids[kBookCount] = {// In the order of CodeBook.
                                         {kIq1Grid, 3, 8},   {kIq1Grid, 3, 8},  {kIq2XxsGrid, 3, 8},
                                         {kIq2XsGrid, 3, 8}, {kIq2SGrid, 3, 8}, {kIq3XxsGrid, 8, 4},
                                         {kIq3SGrid, 8, 4}};
    std::vector<Book> books;
    books.reserve(kBookCount);
    for (int i = 0; i < kBookCount; ++i) books.emplace_back(kBookLayouts[i], kGrids[i]);
    return books;
  }();
  return kBooks.at(NumberOf(book));
}

template <size_t... kNumbers>
constexpr std::array<Kernels, kBookCount> PortableKernels(std::index_sequence<kNumbers...>) {
  return {Kernels{WidenPanel<kBookLayouts[kNumbers]>, {}}...};
}

const Kernels& KernelsOf(CodeBook book) {
#if defined(__x86_64__)
  if (ActiveIsa() != Isa::kScalar) return kAvx2Kernels[NumberOf(book)];
#endif
  static constexpr auto kPortable = PortableKernels(std::make_index_sequence<kBookCount>());
  return kPortable[NumberOf(book)];
}

// The opposite of WidenCodes and WidenScales. REQUIRES: `block` is zero.
void PackBlock(const BookLayout& layout, const Book& book, const uint8_t* lines,
               const uint8_t* scales, uint8_t* block) {
  const auto put = [&](uint32_t e, uint32_t row, uint32_t word) {
    const uint32_t index = book.IndexOf(word), bit = e * layout.top_bits;
    block[e * kPanelRows + row] = static_cast<uint8_t>(index);
    block[layout.tops_at + bit / 8 * kPanelRows + row] |=
        static_cast<uint8_t>(index >> 8 << bit % 8);
  };
  uint32_t signs[kPanelRows] = {};
  for (uint32_t i = 0; i < kBlockWords; ++i) {
    const uint32_t j = i / kPanelRows, row = i % kPanelRows;
    uint32_t word = 0;
    std::memcpy(&word, lines + 4 * i, sizeof word);
    signs[row] |= (word & kSignBits) >> j;
    if (layout.entries == 4) {
      put(j, row, layout.has_signs ? word & ~kSignBits : word);
    } else {
      put(2 * j, row, word & 0x07070707);
      put(2 * j + 1, row, word >> 4 & 0x07070707);
    }
  }
  if (layout.has_signs) std::memcpy(block + layout.signs_at, signs, sizeof signs);
  for (uint32_t i = 0, count = 8 * layout.scales; i < count; ++i) {
    block[layout.scales_at + i] =
        static_cast<uint8_t>(scales[i] >> 1 | scales[count + i] >> 1 << 4);
  }
}

std::span<std::byte> ThreadBuffer(size_t bytes) {
  struct alignas(64) Line {
    std::byte bytes[64];
  };
  thread_local std::vector<Line> lines;
  if (lines.size() * sizeof(Line) < bytes) lines.resize(bytes / sizeof(Line));
  return std::as_writable_bytes(std::span(lines)).first(bytes);
}

}  // namespace

size_t PanelBytes(const PackedMatrix& matrix) {
  const size_t super_bytes =
      kHeaderBytes + size_t{kSuperBlocks} * LayoutOf(matrix.book).block_bytes;
  return (matrix.cols / kSuperCols * super_bytes + 63) / 64 * 64;
}

void PackPanel(const PackedMatrix& matrix, std::span<const std::byte> file_rows, std::byte* panel) {
  const BookLayout& layout = LayoutOf(matrix.book);
  const Book& book = BookOf(matrix.book);
  const std::span<std::byte> wide = ThreadBuffer(PackedPanelBytes(matrix.format, matrix.cols));
  const auto rows =
      static_cast<uint32_t>(file_rows.size() / FileRowBytes(matrix.format, matrix.cols));
  PackPanels(matrix.format, file_rows, rows, matrix.cols, 0, 1, wide);
  std::memset(panel, 0, PanelBytes(matrix));
  const auto* from = reinterpret_cast<const uint8_t*>(wide.data());
  auto* to = reinterpret_cast<uint8_t*>(panel);
  for (uint32_t col = 0; col < matrix.cols; col += kSuperCols, from += kWideSuperBytes) {
    std::memcpy(to, from, kHeaderBytes);
    to += kHeaderBytes;
    for (size_t block = 0; block < kSuperBlocks; ++block, to += layout.block_bytes) {
      PackBlock(layout, book, from + WideLines(block), from + WideScales(block), to);
    }
  }
}

PackedMatrix WidenPanels(const PackedMatrix& matrix, uint32_t begin, uint32_t end) {
  const WidenFn widen = KernelsOf(matrix.book).widen;
  const uint32_t* const codes = BookOf(matrix.book).codes();
  const size_t from_bytes = PanelBytes(matrix);
  const size_t to_bytes = matrix.cols / kSuperCols * kWideSuperBytes;
  std::byte* const wide = ThreadBuffer((end - begin) * to_bytes).data();
  for (uint32_t panel = begin; panel < end; ++panel) {
    widen(codes, reinterpret_cast<const uint8_t*>(matrix.bytes + panel * from_bytes), matrix.cols,
          reinterpret_cast<uint8_t*>(wide + (panel - begin) * to_bytes));
  }
  const uint32_t rows = std::min(matrix.rows, end * kPanelRows) - begin * kPanelRows;
  return {matrix.format, rows, matrix.cols, wide};
}

bool MultiplyDirectly(const PackedMatrix& w, const Activations& x, uint32_t panel_begin,
                      uint32_t panel_end, Store store, float* out, size_t out_stride) {
  static_assert(kDirectRows <= matmul::kFewRowsTile);  // The rows are one tile.
  if (x.rows == 0 || x.rows > kDirectRows) return false;
  const MultiplyFn multiply = KernelsOf(w.book).multiply[x.rows - 1];
  if (multiply == nullptr) return false;
  const uint32_t* const factors = BookOf(w.book).factors();
  const size_t panel_bytes = PanelBytes(w);
  for (uint32_t panel = panel_begin; panel < panel_end; ++panel) {
    float sums[kDirectRows * kPanelRows];
    multiply(factors, reinterpret_cast<const uint8_t*>(w.bytes + panel * panel_bytes), w.cols,
             reinterpret_cast<const uint8_t*>(x.quantized), sums);
    const size_t first = size_t{panel} * kPanelRows;
    const size_t lanes = std::min<size_t>(kPanelRows, w.rows - first);
    for (size_t row = 0; row < x.rows; ++row) {
      float* const own = out + row * out_stride + first;
      const float* const sum = sums + row * kPanelRows;
      for (size_t i = 0; i < lanes; ++i) own[i] = store == Store::kAdd ? own[i] + sum[i] : sum[i];
    }
  }
  return true;
}

}  // namespace kvasir::compact
