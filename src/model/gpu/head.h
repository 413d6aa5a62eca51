// GpuHead: launches the kernels that give the logits, and keeps the host's copy of them.
//
// If a sequence reads only its largest logits, the device lists them, and only these are sent.
#ifndef KVASIR_MODEL_GPU_HEAD_H_
#define KVASIR_MODEL_GPU_HEAD_H_

#include <cstdint>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/row_params.h"
#include "kernels/rows/logits_row.h"
#include "model/batch.h"
#include "model/config/model_config.h"
#include "model/gpu/step.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class GpuHead {
 public:
  // Both references must outlive this object.
  GpuHead(const Weights& weights, GpuStep& step);
  void LayOut(ScratchLayout& layout);
  Status Allocate();

  // The order in a step: Plan writes to the step's input, for launches of `rows` rows. Launch, or a
  // graph of it, computes. Receive queues the copies to the host, and Finish follows once they have ended.
  void Plan(const Batch& batch, uint32_t rows);
  void Launch(GpuStream& stream) const;
  void Receive(const Batch& batch);
  void Finish(const Batch& batch);
  // Before Launch, for a stream that has all rows: sends the hidden states that sequences want.
  void ReportAllRows(const Batch& batch, GpuStream& stream) const;

  // As in ModelRunner.
  std::span<const float> logits(uint32_t row) const;
  LogitsRow logits_row(uint32_t row) const;
  LogitsRow AllLogits(uint32_t row);
  std::span<const float> hidden(uint32_t row) const;

 private:
  // The logits of a row that this machine has.
  struct RowContent {
    bool is_whole = true;           // All values; otherwise -infinity where none is listed.
    std::vector<uint32_t> largest;  // The indices of those that are there.
  };

  void ReceiveRow(uint32_t row);
  void SetLargest(uint32_t row);

  const ModelConfig& config_;
  const Weights& weights_;
  GpuStep& step_;
  gpu::Device& device_;
  const gpu::Kernel<gpu::LogitsParams> finish_;
  const gpu::Kernel<gpu::LargestParams> find_largest_;
  // How many of the largest logits the device lists for each row; 0: none.
  const GpuStepInput::Place<uint32_t> wanted_;

  gpu::LogitsParams logits_ = {};
  float* hidden_ = nullptr;  // [logits rows, d_model]
  gpu::Device::Memory host_logits_, host_maxima_, host_largest_, host_hidden_;
  std::vector<RowContent> contents_;  // [max_logits_rows]
  std::vector<bool> is_hidden_;       // [the step's logits rows] It has hidden_only.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_HEAD_H_
