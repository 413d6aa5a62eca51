// CpuStream: the residual stream x of a step, which every part reads through its norm and adds to.
//
// Where all parts of a model add plainly, a part's last product adds to x. Otherwise that product
// is kept as a branch, and the next norm adds it, which saves a phase. Workers that normalize for
// themselves then also keep an x of their own. Thread: as CpuStep.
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
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // x begins as the embeddings. Every worker calls EmbedOwnRows, and one worker EmbedRow for each row.
  void EmbedOwnRows(int worker);
  void EmbedRow(int worker, uint32_t row);
  // From now on, x begins as these rows [rows, streams, d_model] instead. Empty, as at first: it does not.
  void set_input(std::span<const float> rows) { input_ = rows; }
  // What one of several residual streams begins as. REQUIRES: no part has run in this step.
  std::span<const float> StartOf(uint32_t row, uint32_t stream) const;
  // The last phase if later layers run elsewhere: copies x to `out`, with the result of `last` added.
  // `out` has all rows of the step, or else only those that need logits.
  void CopyOut(int worker, const BoundPart& last, std::span<float> out);
  // The phase after a layer, if images have a further vector for it (DeepStack).
  void AddImageRows(int worker, uint32_t layer);

  // The phase before a part: norm(x) of all rows. `before` is the part before, or null. An
  // empty `norm` leaves x as it is.
  Activations Normalize(int worker, StepPhase phase, const BoundPart* before,
                        std::span<const float> norm);
  // The last phase of a part: the product that joins x. For R8, a phase before it rotates
  // input.values into the memory of input.quantized.
  void AddProduct(int worker, StepPhase phase, const PackedMatrix& matrix, const Activations& input,
                  std::span<const float> bias = {});
  // In place of AddProduct: some columns of the part's result for one row.
  void Join(uint32_t row, uint32_t first_col, std::span<const float> values);

  // The pieces of Normalize, for the head. NormalizeRow returns the worker's own buffer, which its next call
  // overwrites. SetNormed makes `values` a row of Normed.
  std::span<float> NormalizeRow(int worker, uint32_t row, const BoundPart* before,
                                std::span<const float> norm);
  void SetNormed(int worker, uint32_t row, uint32_t rows, std::span<const float> values);
  Activations Normed(int worker, uint32_t rows) const;

  // Some part multiplies the rotated form of its input.
  bool rotates() const { return rotates_; }

  // In a model with several streams, a mixer sets x and takes up the results of parts.
  std::span<float> x(uint32_t row) const { return {RowOf(x_, row, width_), width_}; }
  std::span<const float> result(uint32_t row) const {
    return {RowOf(branch_, row, width_), width_};
  }

  // After LayOut: parts leave their results in `rows` [rows, d_model].
  void set_results(float* rows) { branch_ = rows; }

  void MoveLogitsRows() const { step_.MoveLogitsRows(x_, width_); }

 private:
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
  const uint32_t width_;
  const bool adds_branches_;
  const bool keeps_branches_;
  const bool float_inputs_;  // Some matrix multiplies floats, not their int8 form.
  const bool quantizes_;     // Some part multiplies int8 blocks.
  const bool rotates_;
  std::span<const float> input_;
  float* x_ = nullptr;              // [rows, d_model]
  float* branch_ = nullptr;         // likewise
  NormedRows normed_;               // likewise
  std::vector<WorkerBuffers> own_;  // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STREAM_H_
