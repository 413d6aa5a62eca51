#include "kernels/matmul/compact.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <vector>

#include "kernels/matmul/layout.h"
#include "kernels/weights/iq3_grids.h"
#include "kernels/weights/narrow_formats.h"
#include "kernels/weights/narrow_grids.h"

namespace kvasir {
namespace {

// The wide formats all have this layout. A word of a line has the codes of 8 columns of one row.
constexpr matmul::PanelLayout kWide =
    matmul::kPanelLayouts.of[static_cast<size_t>(WeightFormat::kIQ_WIDE)];
constexpr size_t kWideSuperBytes = kWide.header_bytes + matmul::kPairsPerHeader * kWide.pair_bytes;
constexpr uint32_t kSuperCols = 256, kSuperBlocks = 8, kBlockWords = 64;
constexpr uint32_t kSignBits = 0x88888888;
constexpr size_t kScaleOfSuperBytes = 32;

constexpr size_t WideLines(size_t block) {
  return kWide.header_bytes + block / 2 * kWide.pair_bytes + block % 2 * kWide.line_bytes;
}
constexpr size_t WideScales(size_t block) {
  return kWide.header_bytes + block / 2 * kWide.pair_bytes + kWide.scale_offset +
         block % 2 * kWide.scale_bytes;
}

// Where the parts of a compact 32-block lie.
struct BookLayout {
  uint32_t entries;
  uint32_t top_bits;
  bool has_signs;
  uint32_t scales;

  constexpr size_t tops_at() const { return size_t{entries} * kPanelRows; }
  constexpr size_t signs_at() const { return tops_at() + tops_at() * top_bits / 8; }
  constexpr size_t scales_at() const { return signs_at() + (has_signs ? 64 : 0); }
  constexpr size_t block_bytes() const { return scales_at() + size_t{8} * scales; }
  constexpr size_t super_bytes() const { return kScaleOfSuperBytes + kSuperBlocks * block_bytes(); }
};

// Four rows of a line. Every architecture has such registers.
using FourWords = uint32_t __attribute__((vector_size(16)));

using RowBytes = uint8_t __attribute__((vector_size(kPanelRows)));

// Joins the low bytes and the top bits of entry e.
template <BookLayout kBook>
inline void JoinIndices(const uint8_t* block, uint32_t e, uint16_t (&indices)[kPanelRows]) {
  const uint32_t bit = e * kBook.top_bits;
  RowBytes low, top;
  std::memcpy(&low, block + e * kPanelRows, sizeof low);
  std::memcpy(&top, block + kBook.tops_at() + bit / 8 * kPanelRows, sizeof top);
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
    if (kBook.has_signs) std::memcpy(&signs, block + kBook.signs_at() + 4 * row, sizeof signs);
    const auto four = [&](uint32_t e) {
      return FourWords{entry(e, row), entry(e, row + 1), entry(e, row + 2), entry(e, row + 3)};
    };
#pragma GCC unroll 4
    for (uint32_t j = 0; j < 4; ++j) {
      FourWords codes = kBook.entries == 4 ? four(j) : four(2 * j) | four(2 * j + 1) << 4;
      codes |= signs << (3 - j) & kSignBits;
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
    std::memcpy(to, from, kScaleOfSuperBytes);
    from += kScaleOfSuperBytes;
    for (size_t block = 0; block < kSuperBlocks; ++block, from += kBook.block_bytes()) {
      for (size_t at = 0; at < kBook.block_bytes(); at += 64) {
        __builtin_prefetch(from + matmul::kNearBytes + at);
      }
      WidenCodes<kBook>(words, from, to + WideLines(block));
      WidenScales<kBook>(from + kBook.scales_at(), to + WideScales(block));
    }
  }
}

// The entries of a code book as words of a line, and a hash table that finds their indices.
class BookWords {
 public:
  // An entry of `grid` has `count` digits in `base`. Each row of `codes` adds one copy of the grid.
  BookWords(std::span<const uint16_t> grid, uint32_t base, uint32_t count,
            std::initializer_list<std::span<const uint8_t>> codes) {
    for (const auto& code_of_digit : codes) {
      for (uint32_t digits : grid) {
        uint32_t word = 0;
        for (uint32_t i = 0; i < count; ++i, digits /= base) {
          word |= uint32_t{code_of_digit[digits % base]} << (i % 4 * 8 + i / 4 * 4);
        }
        words_.push_back(word);
        slots_[SlotOf(word)] = static_cast<uint16_t>(words_.size());
      }
    }
  }

  const uint32_t* words() const { return words_.data(); }
  // Only the zeros that fill up a panel may be in no book. They get the index 0, and keep the scale 0.
  uint32_t IndexOf(uint32_t word) const { return std::max<uint32_t>(slots_[SlotOf(word)], 1) - 1; }

 private:
  static constexpr uint32_t kSlotBits = 14;

  size_t SlotOf(uint32_t word) const {
    size_t slot = word * 0x9E3779B1U >> (32 - kSlotBits);
    while (slots_[slot] != 0 && words_[slots_[slot] - 1] != word) slot = (slot + 1) % slots_.size();
    return slot;
  }

  std::vector<uint32_t> words_;
  std::vector<uint16_t> slots_ = std::vector<uint16_t>(1U << kSlotBits);  // An index plus 1, or 0.
};

struct Book {
  BookLayout layout;
  void (*widen)(const uint32_t* words, const uint8_t* from, uint32_t cols, uint8_t* to);
  BookWords words;
};

template <BookLayout kBook>
Book MakeBook(BookWords words) {
  return {kBook, WidenPanel<kBook>, std::move(words)};
}

const Book& BookOf(const PackedMatrix& matrix) {
  // In the order of CodeBook. The twelfth bit of IQ1's index chooses the shift.
  static const std::array<Book, 7> kBooks = [] {
    constexpr uint8_t kDigits[] = {0, 1, 2, 3, 4, 5, 6, 7};
    const BookWords iq1(kIq1Grid, 3, 8, {kIq1Codes[0], kIq1Codes[1]});
    return std::array{MakeBook<BookLayout{4, 4, false, 1}>(iq1),
                      MakeBook<BookLayout{4, 4, false, 2}>(iq1),
                      MakeBook<BookLayout{4, 0, true, 1}>({kIq2XxsGrid, 3, 8, {kDigits}}),
                      MakeBook<BookLayout{4, 2, true, 2}>({kIq2XsGrid, 3, 8, {kDigits}}),
                      MakeBook<BookLayout{4, 2, true, 2}>({kIq2SGrid, 3, 8, {kDigits}}),
                      MakeBook<BookLayout{8, 0, true, 1}>({kIq3XxsGrid, 8, 4, {kDigits}}),
                      MakeBook<BookLayout{8, 1, true, 1}>({kIq3SGrid, 8, 4, {kDigits}})};
  }();
  return kBooks.at(static_cast<size_t>(matrix.book) - 1);
}

// The opposite of WidenCodes and WidenScales. REQUIRES: `block` is zero.
void PackCompactBlock(const Book& book, const uint8_t* lines, const uint8_t* scales,
                      uint8_t* block) {
  const BookLayout& layout = book.layout;
  const auto put = [&](uint32_t e, uint32_t row, uint32_t word) {
    const uint32_t index = book.words.IndexOf(word), bit = e * layout.top_bits;
    block[e * kPanelRows + row] = static_cast<uint8_t>(index);
    block[layout.tops_at() + bit / 8 * kPanelRows + row] |=
        static_cast<uint8_t>(index >> 8 << bit % 8);
  };
  uint32_t signs[kPanelRows] = {};
  for (uint32_t i = 0; i < kBlockWords; ++i) {
    const uint32_t j = i / kPanelRows, row = i % kPanelRows;
    uint32_t word = 0;
    std::memcpy(&word, lines + 4 * i, sizeof word);
    signs[row] |= (word & kSignBits) >> (3 - j);
    if (layout.entries == 4) {
      put(j, row, layout.has_signs ? word & ~kSignBits : word);
    } else {
      put(2 * j, row, word & 0x07070707);
      put(2 * j + 1, row, word >> 4 & 0x07070707);
    }
  }
  if (layout.has_signs) std::memcpy(block + layout.signs_at(), signs, sizeof signs);
  for (uint32_t i = 0, count = 8 * layout.scales; i < count; ++i) {
    block[layout.scales_at() + i] =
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

CodeBook CodeBookOf(WeightFormat format, const NarrowFormat* narrow) {
  constexpr std::string_view kNames[] = {"IQ1_S", "IQ1_M",   "IQ2_XXS", "IQ2_XS",
                                         "IQ2_S", "IQ3_XXS", "IQ3_S"};  // In the order of CodeBook.
  const auto* const found =
      std::ranges::find(kNames, narrow != nullptr ? narrow->name : TraitsOf(format).name);
  return found == std::end(kNames) ? CodeBook::kNone : static_cast<CodeBook>(found - kNames + 1);
}

size_t CompactPanelBytes(const PackedMatrix& matrix) {
  return (matrix.cols / kSuperCols * BookOf(matrix).layout.super_bytes() + 63) / 64 * 64;
}

void PackCompactPanel(const PackedMatrix& matrix, std::span<const std::byte> file_rows,
                      std::byte* panel) {
  const Book& book = BookOf(matrix);
  const std::span<std::byte> wide = ThreadBuffer(PackedPanelBytes(matrix.format, matrix.cols));
  const auto rows =
      static_cast<uint32_t>(file_rows.size() / FileRowBytes(matrix.format, matrix.cols));
  PackPanels(matrix.format, file_rows, rows, matrix.cols, 0, 1, wide);
  std::memset(panel, 0, CompactPanelBytes(matrix));
  const auto* from = reinterpret_cast<const uint8_t*>(wide.data());
  auto* to = reinterpret_cast<uint8_t*>(panel);
  for (uint32_t col = 0; col < matrix.cols; col += kSuperCols, from += kWideSuperBytes) {
    std::memcpy(to, from, kScaleOfSuperBytes);
    to += kScaleOfSuperBytes;
    for (size_t block = 0; block < kSuperBlocks; ++block, to += book.layout.block_bytes()) {
      PackCompactBlock(book, from + WideLines(block), from + WideScales(block), to);
    }
  }
}

PackedMatrix WidenPanels(const PackedMatrix& matrix, uint32_t begin, uint32_t end) {
  const Book& book = BookOf(matrix);
  const size_t from_bytes = CompactPanelBytes(matrix);
  const size_t to_bytes = matrix.cols / kSuperCols * kWideSuperBytes;
  std::byte* const wide = ThreadBuffer((end - begin) * to_bytes).data();
  for (uint32_t panel = begin; panel < end; ++panel) {
    book.widen(book.words.words(),
               reinterpret_cast<const uint8_t*>(matrix.bytes + panel * from_bytes), matrix.cols,
               reinterpret_cast<uint8_t*>(wide + (panel - begin) * to_bytes));
  }
  const uint32_t rows = std::min(matrix.rows, end * kPanelRows) - begin * kPanelRows;
  return {matrix.format, rows, matrix.cols, wide};
}

}  // namespace kvasir
