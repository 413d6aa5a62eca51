// Compact panels: IQ1, IQ2 and IQ3 at about their size in the file. Internal to kernels/.
//
// They hold indices into the format's code book in place of 4-bit codes (compact_layout.h). A product
// widens one or two panels at a time, to the very bytes of layout.h, and hands these to the usual
// kernels. On x86, a few rows are multiplied without that step, with the same bits.
// Thread: any.
#ifndef KVASIR_KERNELS_MATMUL_COMPACT_H_
#define KVASIR_KERNELS_MATMUL_COMPACT_H_

#include <cstddef>
#include <cstdint>

#include "kernels/matmul/matmul.h"

namespace kvasir::compact {

// A multiple of 64. REQUIRES, here and below: the matrix has a code book.
size_t PanelBytes(const PackedMatrix& matrix);

// Packs up to 16 rows of the file into one panel.
void PackPanel(const PackedMatrix& matrix, std::span<const std::byte> file_rows, std::byte* panel);

// Panels [begin, end) as a matrix without a code book. It lies in a buffer of the calling thread,
// until that thread's next call. The buffer only allocates when it grows.
PackedMatrix WidenPanels(const PackedMatrix& matrix, uint32_t begin, uint32_t end);

// MatMulPanels without widening. Returns false, and does nothing, if there is no such kernel for
// this number of rows.
bool MultiplyDirectly(const PackedMatrix& w, const Activations& x, uint32_t panel_begin,
                      uint32_t panel_end, Store store, float* out, size_t out_stride);

}  // namespace kvasir::compact

#endif  // KVASIR_KERNELS_MATMUL_COMPACT_H_
