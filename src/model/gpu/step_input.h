// GpuStepInput: all that kernels must know about a step, sent by one copy.
//
// Graphs are recorded with the addresses of its head, whose layout depends only on the limits. The
// head points to lists of any length behind it (gpu/attention_params.h). Thread: the runner's.
#ifndef KVASIR_MODEL_GPU_STEP_INPUT_H_
#define KVASIR_MODEL_GPU_STEP_INPUT_H_

#include <cstddef>
#include <cstdint>
#include <cstring>
#include <span>

#include "base/check.h"
#include "base/status.h"
#include "gpu/attention_params.h"
#include "gpu/device.h"

namespace kvasir {

class GpuStepInput {
 public:
  // An element of the input, at the same place on the host and on the device.
  template <typename T>
  struct Place {
    uint32_t word = 0;
  };

  explicit GpuStepInput(gpu::Device& device) : device_(device) {}

  // Before Allocate: adds elements to the head, or room for lists.
  template <typename T>
  Place<T> Reserve(size_t count) {
    const Place<T> place = {head_words_};
    head_words_ += Words<T>(count);
    return place;
  }
  template <typename T>
  void ReserveForLists(size_t count) {
    list_words_ += Words<T>(count);
  }
  // Words that only the device has. They follow the lists, and no step's copy reaches them.
  void ReserveResident(size_t words) { resident_words_ += words; }
  uint32_t resident_word() const { return static_cast<uint32_t>(head_words_ + list_words_); }
  size_t bytes() const { return resident_word() * sizeof(uint32_t); }
  size_t device_bytes() const { return bytes() + resident_words_ * sizeof(uint32_t); }
  Status Allocate();

  // A step begins with its rows, which are the first list. Only the head outlasts this call.
  std::span<gpu::StepRow> Begin(uint32_t rows) {
    used_ = head_words_;
    return {host(Place<gpu::StepRow>{Take<gpu::StepRow>(rows).first}), rows};
  }
  template <typename T>
  gpu::InputList Append(std::span<const T> elements) {
    const gpu::InputList list = Take<T>(elements.size());
    if (list.count > 0)
      std::memcpy(host(Place<T>{list.first}), elements.data(), elements.size_bytes());
    return list;
  }
  uint32_t used_words() const { return used_; }
  void Send() { device_.Copy(words_.data(), host_words_.data(), used_ * sizeof(uint32_t)); }

  template <typename T>
  T* host(Place<T> place) const {
    return reinterpret_cast<T*>(host_words_.data() + place.word * sizeof(uint32_t));
  }
  template <typename T>
  T* device(Place<T> place) const {
    return reinterpret_cast<T*>(words_.data() + place.word * sizeof(uint32_t));
  }
  uint32_t* device_words() const { return device(Place<uint32_t>{0}); }
  const gpu::StepRow* device_rows() const { return device(Place<gpu::StepRow>{head_words_}); }

 private:
  template <typename T>
  static uint32_t Words(size_t count) {
    static_assert(alignof(T) == sizeof(uint32_t));
    return static_cast<uint32_t>(count * sizeof(T) / sizeof(uint32_t));
  }
  template <typename T>
  gpu::InputList Take(size_t count) {
    const gpu::InputList list = {used_, static_cast<uint32_t>(count)};
    used_ += Words<T>(count);
    KV_CHECK_LE(used_ * sizeof(uint32_t), bytes());
    return list;
  }

  gpu::Device& device_;
  uint32_t head_words_ = 0;
  size_t list_words_ = 0, resident_words_ = 0;
  uint32_t used_ = 0;
  gpu::Device::Memory host_words_, words_;
};

inline Status GpuStepInput::Allocate() {
  if (head_words_ + list_words_ + resident_words_ > UINT32_MAX) {
    return ResourceExhausted(
        "the block tables of so many long sequences are too large for a GPU; give a smaller "
        "--max-batch or --ctx");
  }
  KV_ASSIGN_OR_RETURN(words_, device_.Allocate(device_bytes()));
  KV_ASSIGN_OR_RETURN(host_words_, device_.AllocateOnHost(bytes()));
  return OkStatus();
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_STEP_INPUT_H_
