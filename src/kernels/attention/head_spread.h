// Spreading: a fixed rotation of a head's channels that spreads each channel's magnitude over its
// whole group. Without it, the few channels that are large in every token would set the scale by
// which all of them are rounded. Keys and values are rotated before they are quantized. Queries are
// rotated like keys, which leaves their products unchanged; weighted sums of values are rotated
// back.
//
// Each whole group of 64 channels (kScaleGroup, which share a scale) is multiplied by the
// Walsh-Hadamard matrix divided by 8. The remaining channels of a head are multiplied by the
// matrices for 32 and for 16 channels, divided by the square roots of these sizes. Each matrix is
// symmetric and its own inverse, so spreading twice gives the original head, except for rounding.
// Numerics: additions in a fixed order, the same on every machine; relative to the group's norm the
// error is below 1e-6. NaN and infinity make the whole group NaN or infinite. Thread: pure.
// Source: Ashkboos et al. 2024, arXiv:2404.00456.
#ifndef KVASIR_KERNELS_ATTENTION_HEAD_SPREAD_H_
#define KVASIR_KERNELS_ATTENTION_HEAD_SPREAD_H_

#include <span>

#include "kernels/attention/kv_type.h"

namespace kvasir {

// In place. REQUIRES: a multiple of 16 channels.
void SpreadHead(std::span<float> head);

// The rotation for KV of `type`. With r8 a whole head shares a scale, so the matrix is as large as
// the largest power of two that divides the head, if that exceeds 64.
void SpreadHead(KvType type, std::span<float> head);

}  // namespace kvasir

#endif  // KVASIR_KERNELS_ATTENTION_HEAD_SPREAD_H_
