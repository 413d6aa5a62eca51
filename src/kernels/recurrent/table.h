// The recurrent kernels of one instruction set as function pointers, which recurrent.cc calls. The
// contracts are those of recurrent.h. kernels/rows/table.h says why no library code is included.
#ifndef KVASIR_KERNELS_RECURRENT_TABLE_H_
#define KVASIR_KERNELS_RECURRENT_TABLE_H_

#include <cstddef>
#include <cstdint>

#include "kernels/recurrent/strip.h"

namespace kvasir {

struct RecurrentTable {
  void (*convolve)(const float* const* inputs, size_t taps, const float* weights, const float* bias,
                   bool silu, float* out, size_t count);
  void (*multiply)(float* x, const float* y, size_t count);
  void (*scale_to_length)(float* x, float length, float eps, size_t count);
  void (*decays)(float* steps, const float* bias, const float* rates, float* decays, size_t count);
  void (*strengths)(float* x, size_t count);
  void (*replay)(const float* from, StripUpdates updates, uint32_t tokens, StateStrip strip);
  void (*advance)(UpdateRule rule, StateStrip strip, StripUpdates updates, StripInputs inputs,
                  uint32_t tokens, float* out, size_t out_stride);
  void (*settle)(float* cells, size_t count);
};

extern const RecurrentTable kRecurrentScalar;
extern const RecurrentTable kRecurrentAvx2;
extern const RecurrentTable kRecurrentAvx512bw;
extern const RecurrentTable kRecurrentNeon;

}  // namespace kvasir

#endif  // KVASIR_KERNELS_RECURRENT_TABLE_H_
