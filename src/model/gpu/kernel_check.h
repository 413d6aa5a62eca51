// Checks a device before it computes a model's KV. Its driver compiles the kernels, and a fault in
// there would reach every cache that the server writes to.
//
// Every kernel that the model's steps can launch runs on a small input, and must give the CPU's bits.
// The products get the first rows of a real matrix. The other kernels run in models of one layer, each
// with one kind and shape of the model's parts. So the time hardly grows with the model.
#ifndef KVASIR_MODEL_GPU_KERNEL_CHECK_H_
#define KVASIR_MODEL_GPU_KERNEL_CHECK_H_

#include <cstdint>

#include "base/status.h"
#include "base/worker_team.h"
#include "gpu/kernel_trial.h"
#include "kv/layout.h"
#include "model/config/model_config.h"
#include "model/gpu/weights.h"
#include "model/weights.h"

namespace kvasir {

struct CheckedModel {
  const ModelConfig& config;
  const Weights& weights;  // With all their memory.
  const GpuWeights& sent;
  KvTypes kv_types;
  uint32_t max_rows;  // Of a step.
};

// Fails as KernelTrial::Judge does, or with kResourceExhausted. Frees all memory that it takes.
Status CheckGpuKernels(const CheckedModel& model, WorkerTeam& team, gpu::KernelTrial& trial);

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_KERNEL_CHECK_H_
