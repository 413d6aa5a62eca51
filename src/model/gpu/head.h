// GpuHead: launches the kernels that give the logits, and keeps the host's copy of them.
//
// If a sequence allows it, the device sends only its best logits, and keeps the row for FetchLogits.
#ifndef KVASIR_MODEL_GPU_HEAD_H_
#define KVASIR_MODEL_GPU_HEAD_H_

#include <cstdint>
#include <optional>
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
  std::optional<BestLogits> best_logits(uint32_t row) const;
  void FetchLogits(std::span<const uint32_t> rows);
  std::span<const float> hidden(uint32_t row) const;

 private:
  enum class Held : uint8_t { kHidden, kBest, kWhole };  // What this machine has of a row.

  void ReceiveRow(uint32_t row);
  gpu::ListedRow& listed(uint32_t row) const;
  LogitsRow SummaryOf(uint32_t row) const;  // Without values.

  const ModelConfig& config_;
  const Weights& weights_;
  GpuStep& step_;
  gpu::Device& device_;
  const gpu::Kernel<gpu::LogitsParams> finish_;
  const gpu::Kernel<gpu::ListParams> list_best_;
  const GpuStepInput::Place<gpu::LogitsWish> wishes_;

  gpu::LogitsParams logits_ = {};
  float* hidden_ = nullptr;  // [logits rows, d_model]
  gpu::Device::Memory host_logits_, host_summaries_, host_listed_, host_hidden_;
  std::vector<Held> held_;  // [the step's logits rows]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_HEAD_H_
