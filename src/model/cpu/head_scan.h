// HeadScan: the k largest logits of each row without reading all of the head.
//
// It has three phases. First, upper bounds of all logits from the HeadSketch. Then the exact logits of
// the k panels with the highest bounds; the k-th largest of them is the floor. Then the exact logits of
// every panel in which a bound reaches the floor. The head's own product computes the exact logits, so they
// have the same bits as without the scan, ties included. If a row's activations allow no bound (not
// finite, tiny or huge), all of its panels are computed. A cap (ModelConfig::logit_cap) can make
// different logits equal, and the first of equals wins; then every panel that could hold an equal is
// computed too. Thread: one scan at a time; all active workers call it together.
#ifndef KVASIR_MODEL_CPU_HEAD_SCAN_H_
#define KVASIR_MODEL_CPU_HEAD_SCAN_H_

#include <array>
#include <cstdint>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "kernels/matmul/head_sketch.h"
#include "kernels/matmul/matmul.h"

namespace kvasir {

class HeadScan {
 public:
  // With more rows the arithmetic of the bounds costs more than reading the whole head.
  static constexpr uint32_t kMaxRows = 8;
  static constexpr uint32_t kMaxLargest = 128;

  // All references must outlive the scan. `logit_cap` 0: none. kResourceExhausted without memory.
  static StatusOr<HeadScan> Create(const PackedMatrix& head, const HeadSketch& sketch,
                                   WorkerTeam& team, float logit_cap = 0.0f);

  // One thread calls this for every step that could scan, and Run follows if it returns true.
  // A scan of many close logits reads more than the head has. So the bytes that scans have saved
  // are kept as a credit, for each kind of step; while it is negative, that kind seldom scans.
  bool Plan(uint32_t rows, uint32_t largest);
  // The last scan has saved nothing, because the whole head was read after it.
  void CountWholeHead() { read_[0] += PackedBytes(*head_); }

  // Called by every active worker at the same point of the program. `input` has the rows both as floats
  // and quantized for the head; each worker may pass a copy of its own. Afterwards the `largest` values
  // of logits[r * stride ..) are those of the exact (capped) row; other values are exact or some upper
  // bound below them. Ends with a barrier. Returns the bytes that this worker read of sketch and head.
  // REQUIRES: input.rows <= kMaxRows, 1 <= largest <= kMaxLargest.
  uint64_t Run(const Activations& input, uint32_t largest, float* logits, size_t stride,
               int worker);

 private:
  HeadScan(const PackedMatrix& head, const HeadSketch& sketch, WorkerTeam& team, float logit_cap);
  std::span<float> TopsOf(uint32_t row);
  uint64_t Bound(uint32_t rows, uint32_t begin, uint32_t end, float* logits, size_t stride);
  float LargestLoser(float largest) const;
  uint64_t FindFloor(const Activations& input, uint32_t row, uint32_t largest);
  uint64_t Rescore(const Activations& input, uint32_t begin, uint32_t end, float* logits,
                   size_t stride);

  const PackedMatrix* head_;
  const HeadSketch* sketch_;
  WorkerTeam* team_;
  float logit_cap_;
  HugeBuffer prepared_;
  std::vector<float> tops_;          // [kMaxRows][panels] The highest bound in each panel.
  std::vector<uint32_t> selection_;  // [kMaxRows][panels] For TopK.
  // [kMaxRows] Logits at or below cannot win; -infinity: everything may.
  std::vector<float> below_;
  std::vector<uint8_t> proven_;  // [kMaxRows]
  std::vector<uint64_t> read_;   // [workers] Bytes since the last Plan.
  // In heads, by whether the step has several rows and whether it needs several logits.
  std::array<double, 4> credits_ = {2, 2, 2, 2};
  size_t kind_ = 0;  // The last Plan's place in credits_.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_HEAD_SCAN_H_
