// GuessLogits: logits from the part of an output matrix in which the next token probably lies.
//
// A large vocabulary's matrix is several times the size of a draft head, and guesses need not be exact.
// Tokenizers number their tokens by frequency. So the part has the first tokens, the last ones (which
// are often control tokens), and those of the newest text, each with the rest of its panel. All
// other logits are -infinity. A GPU computes all logits, since it reads the whole matrix quickly.
// Thread: one; Compute uses workers inside, and allocates nothing.
// Source: Zhao et al. 2025 (FR-Spec), arXiv:2502.14856.
#ifndef KVASIR_MODEL_DRAFT_GUESS_LOGITS_H_
#define KVASIR_MODEL_DRAFT_GUESS_LOGITS_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/ids.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "kernels/matmul/matmul.h"
#include "kernels/rows/logits_row.h"
#include "model/gpu/projection.h"

namespace kvasir {

class GuessLogits {
 public:
  static constexpr uint32_t kFirstTokens = 32768;
  static constexpr uint32_t kLastTokens = 1024;
  static constexpr uint32_t kNewestTokens = 2048;

  // The bytes of `matrix` must outlive the result. kResourceExhausted without memory. If `gpu`
  // is set, it multiplies the matrix instead.
  static StatusOr<GuessLogits> Create(const PackedMatrix& matrix, uint32_t max_rows,
                                      std::unique_ptr<GpuProjection> gpu = nullptr);

  // Adds the newest tokens of a text to the part, until the next Compute has ended.
  void Include(std::span<const TokenId> text);
  // The input of a row of the next Compute.
  std::span<float> input(uint32_t row) const {
    return {inputs_ + size_t{row} * matrix_.cols, matrix_.cols};
  }
  void Compute(WorkerTeam& team, uint32_t rows);
  LogitsRow row(uint32_t row) const;

 private:
  void SummarizeBlock(uint32_t rows, uint32_t block) const;
  void ComputeBlock(const Activations& input, uint32_t block) const;
  void ForgetTexts();

  PackedMatrix matrix_;
  std::unique_ptr<GpuProjection> gpu_;  // If it is set, it has the inputs and the logits.
  size_t stride_ = 0;                   // From one row of logits to the next.
  std::vector<uint8_t> included_;       // [panels]
  HugeBuffer buffer_;                   // Everything below points into it.
  float* inputs_ = nullptr;             // [rows, cols]
  std::byte* quantized_ = nullptr;
  float* logits_ = nullptr;  // [rows, vocab]
  float* maxima_ = nullptr;  // [rows, LogitsBlocks(vocab)]
  float* sums_ = nullptr;    // likewise
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_DRAFT_GUESS_LOGITS_H_
