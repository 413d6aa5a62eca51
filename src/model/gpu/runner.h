// GpuModelRunner: the forward pass on a GPU, with the same bits as CpuModelRunner.
//
// The host prepares a step: embeddings, RoPE angles and block numbers go to the device in two copies. Then
// the phases of the CPU's forward pass run as kernels, in the same order and with the same sums
// (gpu/kernel_list.h), and logits come back. Weights and KV lie on the device, in the CPU's formats; so a
// KV block can be computed on one and used on the other.
//
// Create allocates all memory and records graphs: one of the layers and one of the head for each small
// number of rows. Kernels read everything else that varies from the step's input. So a step allocates
// nothing, and it waits for the device once, at its end.
//
// Blocks are copied in the device's second queue, while steps run. A step that uses a block which is still
// being copied waits, on the device, until all copies have ended. Other steps do not wait.
#ifndef KVASIR_MODEL_GPU_RUNNER_H_
#define KVASIR_MODEL_GPU_RUNNER_H_

#include <array>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "model/rope.h"
#include "model/runner.h"
#include "model/weights.h"

namespace kvasir {

class GpuModelRunner : public ModelRunner {
 public:
  // Copies all weights to the device, for any number of runners. Only the token embedding is needed on this
  // machine from then on (Weights::KeepEmbeddingOnly).
  static StatusOr<gpu::Device::Memory> SendWeights(const Weights& weights, gpu::Device& device);

  // `block_counts` by KV group; `max_sequences` is one more than the largest SequenceId. `weights`,
  // their device copy from SendWeights, and `device` must outlive the runner. kResourceExhausted if
  // the device lacks memory.
  static StatusOr<std::unique_ptr<GpuModelRunner>> Create(
      const ModelConfig& config, const Weights& weights, const gpu::Device::Memory& device_weights,
      const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
      const StepLimits& limits, gpu::Device& device);

  // Device memory that the runner needs beside weights and KV blocks.
  static size_t ScratchBytes(const ModelConfig& config, const KvLayout& layout,
                             uint32_t max_sequences, const StepLimits& limits);

  ~GpuModelRunner() override;
  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return limits_; }
  void Run(const Batch& batch) override;
  void CopyKv(std::span<const KvCopy> copies) override;
  void ReadKv(uint32_t group, BlockId block, std::span<std::byte> to) override;
  void WriteKv(uint32_t group, BlockId block, std::span<const std::byte> from) override;
  bool KvIsCopied() override;
  std::span<const float> logits(uint32_t row) const override;
  LogitsRow logits_row(uint32_t row) const override;
  LogitsRow AllLogits(uint32_t row) override;
  std::span<const float> hidden(uint32_t row) const override;

 private:
  struct KvGroupMemory {
    std::byte* blocks = nullptr;
    size_t block_bytes = 0;
    std::vector<bool> copying;  // [block] ReadKv or WriteKv may still use it.
    // Staged keys: an f16 unit for each SequenceId (its newest keys), then those that a step passes.
    std::byte* staged = nullptr;
    size_t staged_bytes = 0;  // Size of one unit in all layers.
  };
  // The logits of a row that this machine has.
  struct RowContent {
    bool is_whole = true;           // All values; otherwise -infinity where none is listed.
    std::vector<uint32_t> largest;  // The indices of those that are there.
  };
  // Working memory on the device.
  struct Scratch {
    float* branch = nullptr;  // [rows, d_model] a projection that waits for its own norm
    float* q = nullptr;       // [rows, q_width]
    float* k = nullptr;       // [rows, kv_width]
    float* v = nullptr;
    float* states = nullptr;  // [max_states][StateFloats]
    float* gate = nullptr;    // [rows, d_ffn]
    float* up = nullptr;
    float* floats = nullptr;  // Activations for weights that are floats; null if there are none.
    unsigned char* records = nullptr;  // Activations for the others.
    float* logits = nullptr;           // [logits rows, vocab]
    float* maxima = nullptr;           // [logits rows, LogitsBlocks(vocab)]
    int32_t* found = nullptr;          // [logits rows][kFoundNumbers]
    float* hidden = nullptr;           // [logits rows, d_model]
    uint32_t max_states = 0;

    // Places all buffers from `base` on, and returns their total size in bytes. With a null base it
    // only measures.
    size_t LayOut(const ModelConfig& config, const StepLimits& limits, bool with_floats,
                  std::byte* base);
  };
  // Offsets in the two pieces of memory that the host sends for a step.
  struct StepInput {
    StepInput(const ModelConfig& config, const KvLayout& layout, const StepLimits& limits,
              uint32_t rope_kinds);
    // A record for each row: gpu::StepRow, angles, then the row's part of the residual stream.
    size_t angles;
    size_t stream;
    size_t row_bytes;
    // Numbers: source rows of the logits and how many of the largest are wanted [2][max_logits_rows],
    // the number of complete units of staged keys, those units, then block numbers.
    size_t unit_count;
    size_t units;
    size_t tables;
    size_t number_bytes;
  };
  struct Product {
    const PackedMatrix* matrix;
    float* out;
    size_t out_stride;  // In floats.
  };

  GpuModelRunner(const ModelConfig& config, const Weights& weights,
                 const gpu::Device::Memory& device_weights, const KvLayout& layout,
                 uint32_t max_sequences, const StepLimits& limits, gpu::Device& device);
  Status AllocateKv(std::span<const uint32_t> block_counts);
  Status AllocateScratch();

  Status RecordGraphs();

  // The kernels of the layers depend only on `rows`, and those of the head only on `logits_rows`.
  struct Shape {
    uint32_t rows = 0;
    uint32_t logits_rows = 0;
    uint32_t passed_units = 0;  // Units of staged keys that become complete.
  };
  void LaunchLayers();
  void CountStep(const Batch& batch);
  void SendStep(const Batch& batch);
  uint32_t StageKeys(const BatchSequence& sequence);
  void SendRow(const BatchSequence& sequence, uint32_t index, uint32_t row,
               const gpu::StepRow& place);
  void LaunchLayer(uint32_t index, const float* branch_norm);
  void PrepareHeads(uint32_t index);
  void LaunchAttention(uint32_t index);
  void LaunchHead();
  void Normalize(uint32_t rows, const uint32_t* sources, std::span<const float> norm,
                 const float* branch_norm, float* values);
  // Multiplies scratch_.records, or `values` where weights are floats.
  void Multiply(uint32_t rows, const float* values, bool add, std::span<const Product> products);
  // A projection's result joins the residual stream at once, or waits in scratch_.branch.
  void AddToStream(const PackedMatrix& matrix, bool has_norm);
  gpu::LayerKv KvOf(uint32_t layer) const;
  template <typename T>
  T* Numbers(const gpu::Device::Memory& memory, size_t offset) const {
    return reinterpret_cast<T*>(memory.data() + offset);
  }
  void ReceiveLogits(const Batch& batch);
  void ReceiveRow(uint32_t row);
  void SetLargest(uint32_t row);
  // [max_logits_rows] How many of the largest logits the device lists; 0: it sends the whole row.
  uint32_t* Wanted(const gpu::Device::Memory& numbers) const {
    return Numbers<uint32_t>(numbers, 0) + limits_.max_logits_rows;
  }
  void ForgetCopies();

  // The device's address of something in the weights' buffer; null for an empty vector.
  template <typename T>
  const T* OnDevice(const T* host) const {
    if (host == nullptr) return nullptr;
    const auto offset = reinterpret_cast<const std::byte*>(host) - weights_.bytes().data();
    return reinterpret_cast<const T*>(device_weights_.data() + offset);
  }
  const float* OnDevice(std::span<const float> vector) const {
    return vector.empty() ? nullptr : OnDevice(vector.data());
  }

  const ModelConfig config_;
  const Weights& weights_;
  const gpu::Device::Memory& device_weights_;
  const KvLayout layout_;
  const StepLimits limits_;
  gpu::Device& device_;
  const RopeKinds rope_;
  const StepInput input_;
  bool float_inputs_ = false;  // Some matrix multiplies floats, not their int8 form.

  gpu::Device::Memory kv_memory_;
  std::vector<KvGroupMemory> kv_;  // Parts of kv_memory_.
  bool needs_copies_ = false;      // The next step uses KV whose copy may not have ended.
  const uint32_t max_sequences_;
  uint32_t max_passed_units_ = 0;  // Upper limit of Shape::passed_units.

  gpu::Device::Memory host_rows_, rows_;
  gpu::Device::Memory host_numbers_, numbers_;

  gpu::Device::Memory scratch_memory_;
  Scratch scratch_;

  gpu::Device::Memory host_logits_, host_maxima_, host_found_, host_hidden_;
  std::vector<RowContent> contents_;                            // [max_logits_rows]
  Shape shape_;                                                 // The last step's.
  std::vector<gpu::Device::Graph> layer_graphs_, head_graphs_;  // [rows - 1]
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_RUNNER_H_
