// The most that a core can multiply with the active instruction set, as loops for benchmarks to time.
#ifndef KVASIR_KERNELS_PEAK_PEAK_H_
#define KVASIR_KERNELS_PEAK_PEAK_H_

#include "kernels/peak/table.h"
#include "kernels/weights/format_list.h"

namespace kvasir {

// The loop with the instructions that multiply weights of this format.
PeakLoop PeakLoopFor(WeightFormat format);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_PEAK_PEAK_H_
