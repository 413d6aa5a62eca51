// The loops of one instruction set that only multiply, on registers: what peak.cc dispatches to. As
// with kernels/rows/table.h, the files that define these use no inline library code.
#ifndef KVASIR_KERNELS_PEAK_TABLE_H_
#define KVASIR_KERNELS_PEAK_TABLE_H_

#include <cstdint>

namespace kvasir {

struct PeakLoop {
  // Makes `passes` passes over its sums, and returns a value that depends on all of them. Null if
  // the instruction set has no such loop.
  uint64_t (*run)(int passes) = nullptr;
  int macs = 0;  // Multiply-accumulates in one pass.
};

struct PeakTable {
  PeakLoop int8[4];  // For codes of up to 4, 5, 6 and 8 bits.
  PeakLoop fp32;
};

extern const PeakTable kPeakAvx2;
extern const PeakTable kPeakAvxVnni;
extern const PeakTable kPeakAvx512bw;
extern const PeakTable kPeakAvx512;
extern const PeakTable kPeakNeon;
extern const PeakTable kPeakI8mm;

}  // namespace kvasir

#endif  // KVASIR_KERNELS_PEAK_TABLE_H_
