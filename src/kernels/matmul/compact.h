// Compact panels: IQ1, IQ2 and IQ3 at about their size in the file. Internal to kernels/.
//
// They hold indices into the format's code book in place of 4-bit codes. A product widens one or two
// panels at a time, to the very bytes of layout.h, and hands these to the usual kernels. So no
// instruction set has code for them, and no bit can differ.
//
// For each 256 columns, a panel has f16 d[16], and then for each 32-block:
//   indices   u8 [entries][16]: the low bytes. A row has 4 entries of 8 values, or 8 entries of 4
//   top bits  of the indices, if there are any. With b bits, u8 [entries * b / 8][16], lowest bits first
//   signs     except in IQ1, u8 [16][4]: bits j and 4 + j are those of the nibbles in line j
//   scales    4-bit numbers n for 2 n + 1. u8 [16] with the first half's in the low nibbles, or with
//             one scale u8 [8] with rows 0 to 7 in the low nibbles
// Thread: any.
#ifndef KVASIR_KERNELS_MATMUL_COMPACT_H_
#define KVASIR_KERNELS_MATMUL_COMPACT_H_

#include <cstddef>
#include <cstdint>

#include "kernels/matmul/matmul.h"

namespace kvasir {

// A multiple of 64. REQUIRES, here and below: the matrix has a code book.
size_t CompactPanelBytes(const PackedMatrix& matrix);

// Packs up to 16 rows of the file into one panel.
void PackCompactPanel(const PackedMatrix& matrix, std::span<const std::byte> file_rows,
                      std::byte* panel);

// Panels [begin, end) as a matrix without a code book. It lies in a buffer of the calling thread,
// until that thread's next call. The buffer only allocates when it grows.
PackedMatrix WidenPanels(const PackedMatrix& matrix, uint32_t begin, uint32_t end);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_MATMUL_COMPACT_H_
