// CpuStreamMixer: keeps the residual streams of a model that has several (hyper-connections), and
// computes its StreamMixer sublayers ("parts"). model/layers/stream_mixer.h has the formulas.
//
// A mixer makes the next part's input x as a gated mean of the streams. The gates come from a
// low-rank network, Wdown and then Wup. There are three phases, with a barrier after each:
//   1. Each stream gets the last part's result added, and is normalized.
//   2. The product with Wdown.
//   3. The product with Wup, fused with the mean, so that the gates never leave a core's cache.
//
// Thread: all workers call Run, CopyOut and ShareStreams together (CpuStep).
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
  // These take the shared buffers and one worker's own, before the first step (step.h).
  void LayOut(ScratchLayout& scratch);
  void LayOutWorker(int worker, ScratchLayout& scratch);

  // Writes the next part's input to CpuStream::x. `mixer` is the operation of `part`, which has the
  // weights. `before` is the preceding part, whose result is added to the streams first. It is null
  // for the first part that this process runs in a step.
  void Run(int worker, const StreamMixer& mixer, const BoundPart& part, const BoundPart* before);
  // The last phase if later layers run in another process: copies all streams to `out` [rows,
  // streams, d_model]. The result of `last`, this process's last part, is added first.
  void CopyOut(int worker, const BoundPart& last, std::span<float> out);
  // False for a model with a single residual stream, which only CpuStream keeps.
  bool has_streams() const { return count_ != 0; }

  // A phase that calls body(row, stream) for every stream of every row (token).
  template <typename Body>
  void ShareStreams(int worker, StepPhase phase, Body body) {
    step_.ShareRows(worker, phase, step_.rows() * count_, [&](uint32_t begin, uint32_t end) {
      for (uint32_t i = begin; i < end; ++i) body(i / count_, i % count_);
    });
  }
  // Adds the result of the preceding part `before` to a stream, and returns the stream. If `before`
  // is null, the stream gets its initial value (CpuStream::StartOf). An n-gram table adds its
  // result itself, so nothing is added after one. A part calls this exactly once for each stream of
  // each row, and may then use StreamOf.
  std::span<float> AddLastResult(uint32_t row, uint32_t stream, const BoundPart* before) const;
  std::span<float> StreamOf(uint32_t row, uint32_t stream) const {
    return {RowOf(streams_, SlotOf(row, stream), width_), width_};
  }

 private:
  // Phase 3 computes at most so many rows and columns of x at a time.
  static constexpr uint32_t kTileRows = 48;
  static constexpr uint32_t kTileColumns = 640;

  // The scalars of one stream of one row.
  struct alignas(64) StreamNumbers {
    float weight;       // The factor with which the next part's result is added to the stream.
    float inverse_rms;  // 1 / the stream's root mean square, for its norm.
    float joins[StreamMixer::kMaxStreams];  // This stream's terms in the weights of all streams.
  };
  struct WorkerBuffers {
    float* row = nullptr;        // [d_model]
    float* low = nullptr;        // [kTileRows, rank] The input of Wup.
    std::byte* low_q = nullptr;  // Its int8 form.
    float* gates = nullptr;      // [kTileRows, kTileColumns]
  };
  // The arguments that the private methods share while one worker computes one part.
  struct Site {
    int worker;
    const StreamMixer& mixer;
    const BoundPart& part;
    const WorkerBuffers& own;
  };

  // A stream's index in streams_ and numbers_. It stays the same when the step drops other rows.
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
  const uint32_t count_;  // The number of streams; 0 if the model has no mixers.
  const uint32_t max_rank_;
  const uint32_t width_;  // d_model
  const float norm_eps_;
  float* streams_ = nullptr;          // [slots, d_model]
  StreamNumbers* numbers_ = nullptr;  // [slots]
  float* normed_ = nullptr;           // [rows, count * d_model], if Wdown multiplies floats.
  std::byte* normed_q_ = nullptr;     // Otherwise its int8 form.
  float* low_ = nullptr;              // [rows, StreamMixer::down_rows] The output of Wdown.
  std::vector<WorkerBuffers> own_;    // [workers]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_CPU_STREAM_MIXER_H_
