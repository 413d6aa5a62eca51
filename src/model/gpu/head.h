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
#include "kernels/rows/logits_row.h"
#include "model/batch.h"
#include "model/config/model_config.h"
#include "model/gpu/step.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class GpuHead {
 public:
  struct Scratch {
    float* logits = nullptr;   // [logits rows, vocab]
    float* maxima = nullptr;   // [logits rows, LogitsBlocks(vocab)]
    int32_t* found = nullptr;  // [logits rows][kFoundNumbers]
    float* hidden = nullptr;   // [logits rows, d_model]
  };

  // All references must outlive this object.
  GpuHead(const ModelConfig& config, const Weights& weights, GpuStep& step)
      : config_(config), weights_(weights), step_(step), device_(step.device()) {}
  static Scratch LayOut(const ModelConfig& config, const StepLimits& limits, ScratchLayout& layout);
  void set_scratch(const Scratch& scratch) { scratch_ = scratch; }
  Status AllocateOnHost(size_t max_rows);

  // The order in a step: Plan writes to the step's input. LaunchHidden and then Launch, or a graph
  // of it, compute. Receive queues the copies to the host, and Finish follows once they have ended.
  void Plan(const Batch& batch);
  uint32_t projected_rows() const { return rows_; }
  void LaunchHidden(const BoundPart& last);
  void Launch(uint32_t rows, const BoundPart& last);
  void Receive();
  void Finish();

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

  // [max_logits_rows] How many of the largest logits the device lists; 0: it sends the whole row.
  uint32_t* Wanted() const { return step_.HostNumbers<uint32_t>(step_.input().wanted); }
  uint32_t SlotOf(uint32_t row) const;
  void ReceiveRow(uint32_t row);
  void SetLargest(uint32_t row);

  const ModelConfig& config_;
  const Weights& weights_;
  GpuStep& step_;
  gpu::Device& device_;
  Scratch scratch_;
  gpu::Device::Memory host_logits_, host_maxima_, host_found_, host_hidden_;
  std::vector<RowContent> contents_;  // [max_logits_rows]
  uint32_t rows_ = 0;                 // Rows that got logits in the last step. They come first.
  uint32_t hidden_rows_ = 0;          // Rows with hidden_only.
  std::vector<uint32_t> slots_;       // [logits rows] The place in that order.
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_HEAD_H_
