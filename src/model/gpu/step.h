// GpuStep: what the kernels of a step have in common: its input from the host, the residual stream,
// and the normalized rows that the products read.
//
// The units of the GPU's forward pass (attention.h, feed_forward.h, head.h) launch their kernels
// through one GpuStep. A part's result joins the stream in the same way as in model/cpu/stream.h.
#ifndef KVASIR_MODEL_GPU_STEP_H_
#define KVASIR_MODEL_GPU_STEP_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <string_view>

#include "base/status.h"
#include "gpu/device.h"
#include "model/config/model_config.h"
#include "model/position_table.h"
#include "model/runner.h"
#include "model/scratch_layout.h"
#include "model/weights.h"

namespace kvasir {

inline constexpr size_t kGpuAlignment = 256;

// Offsets in the two pieces of memory that the host sends for a step.
struct GpuStepInput {
  GpuStepInput(const ModelConfig& config, const KvLayout& layout, const StepLimits& limits,
               const PositionTable& table);

  // Upper limit of the units of 16 staged keys that a step completes.
  uint32_t max_passed_units;
  // A record for each row: gpu::StepRow, the record of the PositionTable, then the row's part of the
  // residual stream.
  size_t positions;
  size_t stream;
  size_t row_bytes;
  // Numbers: source rows of the logits and how many of the largest are wanted [2][max_logits_rows],
  // the number of complete units of staged keys, those units, then block numbers.
  size_t wanted;
  size_t unit_count;
  size_t units;
  size_t tables;
  size_t number_bytes;
};

class GpuStep {
 public:
  // The settings of all kinds of parts that this class applies.
  static constexpr std::string_view kSettings[] = {"post_norms", "residual_scale"};

  struct Scratch {
    float* branch = nullptr;  // [rows, d_model] a product that the next norm adds
    float* floats = nullptr;  // Activations for weights that are floats; null if there are none.
    unsigned char* records = nullptr;  // Activations for the others.
  };
  struct Product {
    const PackedMatrix* matrix;
    float* out;
    size_t out_stride;  // In floats.
  };

  // All references must outlive the step.
  GpuStep(const ModelConfig& config, const Weights& weights,
          const gpu::Device::Memory& device_weights, const KvLayout& layout,
          const StepLimits& limits, gpu::Device& device);

  // The most inputs that any matrix has.
  static uint32_t WidestInput(const ModelConfig& config);
  static Scratch LayOut(const ModelConfig& config, const StepLimits& limits, bool with_floats,
                        ScratchLayout& layout);
  void set_scratch(const Scratch& scratch) { scratch_ = scratch; }
  Status AllocateInput();

  gpu::Device& device() const { return device_; }
  const Scratch& scratch() const { return scratch_; }
  const PositionTable& positions() const { return positions_; }
  const GpuStepInput& input() const { return input_; }

  // The host writes a step's input with SetRow and through HostNumbers, and then sends it.
  void SetRow(uint32_t row, const gpu::StepRow& place, TokenId token);
  template <typename T>
  T* HostNumbers(size_t offset) const {
    return reinterpret_cast<T*>(host_numbers_.data() + offset);
  }
  void Send(uint32_t rows, uint32_t table_entries);
  // The input on the device.
  char* rows() const { return reinterpret_cast<char*>(rows_.data()); }
  template <typename T>
  const T* Numbers(size_t offset) const {
    return reinterpret_cast<const T*>(numbers_.data() + offset);
  }

  // The parameters of the kernel that turns norm(x) into activations. `before` is the part before,
  // or null.
  gpu::NormalizeParams Normalizing(const BoundPart* before, std::span<const float> norm) const;
  // Products with the activations that the kernel before has written.
  void Multiply(uint32_t rows, bool add, std::span<const Product> products);
  // The last product of a part, which joins x.
  void AddProduct(uint32_t rows, const PackedMatrix& matrix);

  // The device's address of a vector of the weights; null for an empty one.
  const float* OnDevice(std::span<const float> vector) const {
    return vector.empty() ? nullptr : reinterpret_cast<const float*>(OnDevice(vector.data()));
  }

 private:
  const unsigned char* OnDevice(const void* in_weights) const;

  const ModelConfig& config_;
  const Weights& weights_;
  const gpu::Device::Memory& device_weights_;
  gpu::Device& device_;
  const uint32_t max_rows_;
  const bool keeps_branches_;
  const PositionTable positions_;
  const GpuStepInput input_;
  gpu::Device::Memory host_rows_, rows_;
  gpu::Device::Memory host_numbers_, numbers_;
  Scratch scratch_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_STEP_H_
