// CpuNgramTable: adds an embedding of each token's last few tokens (n-grams) to the residual
// streams. A model has at most one such sublayer ("part"). model/layers/ngram_table.h has the
// formulas.
//
// The table of embeddings stays on the disk, and the hashes of the n-grams select its entries. A
// step requests all of its entries at its beginning, so the disk reads them while the earlier
// layers compute.
//
// The part has five phases, with a barrier after each: reading the entries, projecting them to keys
// and values, adding the gated values, adding their convolution, and saving the convolution's
// state.
// Thread: all workers call Run together (CpuStep).
#ifndef KVASIR_MODEL_CPU_NGRAM_TABLE_H_
#define KVASIR_MODEL_CPU_NGRAM_TABLE_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "model/config/model_config.h"
#include "model/cpu/state_staging.h"
#include "model/cpu/step.h"
#include "model/cpu/stream_mixer.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuNgramTable {
 public:
  // `parts` are all parts that this process runs, and `disk` is the table. `states` keeps the last
  // tokens and the convolution's inputs between steps. `parts` and all references must outlive this
  // object.
  CpuNgramTable(const ModelConfig& config, std::span<const BoundPart> parts, const DiskTable& disk,
                CpuStep& step, StateStaging& states, CpuStreamMixer& streams);
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Hashes the n-grams that end at a row (token) of the step, and asks the disk for their entries.
  // One worker calls this for each row in the step's first phase. It does nothing if the model has
  // no table.
  void RequestRow(uint32_t row) const;
  // Adds the part's result to all residual streams. `table` is the operation of `part`, which has
  // the weights. `before` is the preceding part, whose result is added to the streams first. It is
  // null if `part` is the first one. REQUIRES: RequestRow was called for all rows of this step.
  void Run(int worker, const NgramTable& table, const BoundPart& part, const BoundPart* before);

 private:
  // The id of the token `back` positions before the row's. Before the beginning of the sequence, it
  // is NgramTable::end_token.
  uint64_t TokenBefore(uint32_t row, uint32_t back) const;
  std::span<uint64_t> EntriesOf(uint32_t row) const {
    return {entries_ + row * table_->heads.size(), table_->heads.size()};
  }
  std::span<float> BufferOf(int worker, uint32_t floats) const {
    return {buffers_[static_cast<size_t>(worker)], floats};
  }
  void LookUp(int worker, uint32_t row, const Activations& embeddings);
  void AddGated(int worker, const BoundPart& part, uint32_t row, uint32_t stream) const;
  void AddConvolved(int worker, uint32_t row, uint32_t stream) const;

  const DiskTable& disk_;
  CpuStep& step_;
  StateStaging& states_;
  CpuStreamMixer& streams_;
  const uint32_t width_;  // d_model
  const float norm_eps_;
  const NgramTable* table_ = nullptr;  // Null if the model has none.
  const StateSite* state_ = nullptr;
  std::vector<float> taps_;      // [streams][taps][d_model] The convolution's weights.
  uint64_t* entries_ = nullptr;  // [rows, heads] The indices of each row's entries in the table.
  float* embeddings_ = nullptr;  // [rows, heads * head_dim]
  std::byte* embeddings_q_ = nullptr;  // Its int8 form.
  float* values_ = nullptr;            // [rows, d_model]
  std::vector<float*> buffers_;        // [workers] Room for one row of a stream, or for one entry.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_NGRAM_TABLE_H_
