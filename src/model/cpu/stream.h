// CpuStream: the residual stream x of a step, with one row for each token. Every sublayer ("part")
// reads norm(x), and adds its result to x.
//
// In most models, a part's last matrix multiplication adds straight to x. Some models first
// normalize or scale the result. It is then kept in a buffer, the branch, and the next part's
// Normalize adds it, which saves a barrier. That is why several methods take `before`, the
// preceding part. It is null for the first part that this process runs in a step.
//
// In a step with few rows, every worker normalizes all rows itself (CpuStep::redundant). If that
// includes adding a branch, each worker has its own copy of x.
//
// Thread: all workers call CopyOut, AddImageRows, Normalize and AddProduct together (CpuStep).
// Methods for a single row may run in parallel.
#ifndef KVASIR_MODEL_CPU_STREAM_H_
#define KVASIR_MODEL_CPU_STREAM_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/cpu/step.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuStream {
 public:
  // All references must outlive the stream.
  CpuStream(const ModelConfig& config, const Weights& weights, CpuStep& step);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // These set x to the token embeddings, and a step needs both before its first part. Every worker
  // calls EmbedOwnRows, for its own copy of x if it has one. One worker calls EmbedRow for each
  // row. A barrier must follow.
  void EmbedOwnRows(int worker);
  void EmbedRow(int worker, uint32_t row);
  // For a process that runs later layers: from now on, x begins as `rows` [rows, streams, d_model]
  // instead of the embeddings. An empty span, which is the default, returns to the embeddings.
  void set_input(std::span<const float> rows) { input_ = rows; }
  // In a model with several residual streams (stream_mixer.h), returns the initial value of the one
  // with the number `stream`. REQUIRES: no part has run in this step.
  std::span<const float> StartOf(uint32_t row, uint32_t stream) const;
  // The last phase if this process has only some layers: copies x to `out` [rows, d_model], with
  // the result of its last part `last` added. The size of `out` says whether it gets all rows of
  // the step, or only those that need logits.
  void CopyOut(int worker, const BoundPart& last, std::span<float> out);
  // Call it after the last part of each layer. It adds the further image embeddings that some
  // vision models have for `layer` (DeepStack), and does nothing if there are none.
  void AddImageRows(int worker, uint32_t layer);

  // Adds the branch of `before` to x, if there is one, and returns norm(x) of all rows, which is a
  // part's input. `norm` has the weights of the RMSNorm; if it is empty, x is returned without a
  // norm. The next call overwrites the result.
  Activations Normalize(int worker, StepPhase phase, const BoundPart* before,
                        std::span<const float> norm);
  // Ends a part whose result is input * matrix + bias: adds that to x, or keeps it as the branch.
  // Weights of the type R8 multiply rotated inputs, so for them input.quantized is overwritten
  // first.
  void AddProduct(int worker, StepPhase phase, const PackedMatrix& matrix, const Activations& input,
                  std::span<const float> bias = {});
  // The same for a part that computes its result itself: `values` are the result's columns from
  // `first_col` on, for one row. The part must pass each column of each row once.
  void Join(uint32_t row, uint32_t first_col, std::span<const float> values);

  // These are Normalize in three steps, for callers that need only some rows. NormalizeRow returns
  // the worker's own buffer, which its next call overwrites. Each call adds the branch of `before`
  // again, so pass null for a row that has it already. SetNormed quantizes `values` as the row
  // `row` of a matrix with `rows` rows, and Normed returns that matrix. If CpuStep::redundant, each
  // worker has its own matrix and must fill all of it.
  std::span<float> NormalizeRow(int worker, uint32_t row, const BoundPart* before,
                                std::span<const float> norm);
  void SetNormed(int worker, uint32_t row, uint32_t rows, std::span<const float> values);
  Activations Normed(int worker, uint32_t rows) const;

  // Whether some part has weights of the type R8, which multiply a rotated form of their input.
  bool rotates() const { return rotates_; }

  // For models in which a mixer (stream_mixer.h, depth_mixer.h) makes x. The mixer reads the last
  // part's result, and writes x itself.
  std::span<float> x(uint32_t row) const { return {RowOf(x_, row, width_), width_}; }
  std::span<const float> result(uint32_t row) const {
    return {RowOf(branch_, row, width_), width_};
  }

  // Makes `rows` [rows, d_model] the branch, to which the parts write their results. Call it after
  // each LayOut, which would undo it.
  void set_results(float* rows) { branch_ = rows; }

  // Moves the rows of x that need logits to the front, before CpuStep::KeepLogitsRows.
  void MoveLogitsRows() const { step_.MoveLogitsRows(x_, width_); }

 private:
  // The three forms of Activations: floats, int8 blocks, and rotated int8 for R8 weights.
  struct NormedRows {
    float* values = nullptr;
    std::byte* quantized = nullptr;
    std::byte* rotated = nullptr;
  };
  struct WorkerBuffers {
    float* x = nullptr;       // [kRedundantRows, d_model]
    float* row = nullptr;     // [d_model]
    float* branch = nullptr;  // [d_model]
    NormedRows normed;        // [kRedundantRows, d_model]
  };

  bool has_own_x() const { return step_.redundant() && adds_branches_; }
  const WorkerBuffers& OwnOf(int worker) const { return own_[static_cast<size_t>(worker)]; }
  const NormedRows& NormedOf(int worker) const {
    return step_.redundant() ? OwnOf(worker).normed : normed_;
  }
  NormedRows TakeNormed(uint32_t rows, ScratchLayout& scratch) const;
  void LookUp(uint32_t row, float* x) const;

  const ModelConfig& config_;
  const PackedMatrix& embedding_;
  CpuStep& step_;
  const uint32_t width_;       // d_model
  const bool adds_branches_;   // Normalize adds the branch to x.
  const bool keeps_branches_;  // Results go to the branch, for Normalize or for a mixer.
  const bool float_inputs_;    // Some matrix multiplies floats, not their int8 form.
  const bool quantizes_;       // Some part multiplies int8 blocks.
  const bool rotates_;
  std::span<const float> input_;
  float* x_ = nullptr;              // [rows, d_model]
  float* branch_ = nullptr;         // [rows, d_model]
  NormedRows normed_;               // [rows, d_model]
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STREAM_H_
