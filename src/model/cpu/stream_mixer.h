// CpuStreamMixer: keeps the residual streams of a step, and computes the StreamMixer parts
// (model/layers/stream_mixer.h).
//
// Three phases: each stream takes up the last result and is normalized; Wdown; Wup together with the
// mixture, so that the gates never leave a core's cache. Thread: as CpuStep.
#ifndef KVASIR_MODEL_CPU_STREAM_MIXER_H_
#define KVASIR_MODEL_CPU_STREAM_MIXER_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "model/config/model_config.h"
#include "model/cpu/step.h"
#include "model/cpu/stream.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

class CpuStreamMixer {
 public:
  // `step` and `stream` must outlive this object.
  CpuStreamMixer(const ModelConfig& config, CpuStep& step, CpuStream& stream);
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Sets x. `before` is the part before, or null.
  void Run(int worker, const StreamMixer& mixer, const BoundPart& part, const BoundPart* before);
  // The last phase if later layers run elsewhere: copies all streams to `out`, with the result of `last` added.
  void CopyOut(int worker, const BoundPart& last, std::span<float> out);
  bool has_streams() const { return count_ != 0; }

  // A phase that calls body(row, stream) for all of them.
  template <typename Body>
  void ShareStreams(int worker, StepPhase phase, Body body) {
    step_.ShareRows(worker, phase, step_.rows() * count_, [&](uint32_t begin, uint32_t end) {
      for (uint32_t i = begin; i < end; ++i) body(i / count_, i % count_);
    });
  }
  // A part that reads the streams first calls CatchUp, once for each: it adds the result of `before`.
  std::span<float> CatchUp(uint32_t row, uint32_t stream, const BoundPart* before) const;
  std::span<float> StreamOf(uint32_t row, uint32_t stream) const {
    return {RowOf(streams_, SlotOf(row, stream), width_), width_};
  }

 private:
  static constexpr uint32_t kTileRows = 48;
  static constexpr uint32_t kTileColumns = 640;

  struct alignas(64) StreamNumbers {
    float weight;  // For the next result.
    float inverse_rms;
    float joins[StreamMixer::kMaxStreams];  // This stream's terms of n Wjoin.
  };
  struct WorkerBuffers {
    float* row = nullptr;        // [d_model]
    float* low = nullptr;        // [kTileRows, rank] The input of Wup,
    std::byte* low_q = nullptr;  // and its int8 form.
    float* gates = nullptr;      // [kTileRows, kTileColumns]
  };
  struct Site {
    int worker;
    const StreamMixer& mixer;
    const BoundPart& part;
    const WorkerBuffers& own;
  };

  // Slots stay where they are when rows are dropped.
  uint32_t SlotOf(uint32_t row, uint32_t stream) const {
    return step_.place(row).batch_row * count_ + stream;
  }
  Activations Normed() const { return {step_.rows(), count_ * width_, normed_, normed_q_}; }
  void Normalize(const Site& site, uint32_t row, uint32_t stream,
                 std::span<const float> values) const;
  void MixAll(const Site& site);
  Activations Activate(const Site& site, Slice rows) const;
  void Mix(const Site& site, const Activations& low, Slice rows, Slice columns);
  void SetWeights(const StreamMixer& mixer, Slice rows) const;

  CpuStep& step_;
  CpuStream& stream_;
  const uint32_t count_;  // 0: the model has no such parts.
  const uint32_t max_rank_;
  const uint32_t width_;
  const float norm_eps_;
  float* streams_ = nullptr;          // [slots, d_model]
  StreamNumbers* numbers_ = nullptr;  // [slots]
  float* normed_ = nullptr;           // [rows, count * d_model], if Wdown multiplies floats.
  std::byte* normed_q_ = nullptr;     // Otherwise its int8 form.
  float* low_ = nullptr;              // [rows, down_rows]
  std::vector<WorkerBuffers> own_;    // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STREAM_MIXER_H_
