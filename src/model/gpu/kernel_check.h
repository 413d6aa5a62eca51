// Checks a device before it computes a model's KV. Its driver compiles the kernels, and a fault in
// there would reach every cache that the server writes to.
//
// Every kernel that the model's steps can launch runs on a small input, and must give the CPU's bits.
// The products get the first rows of a real matrix. The other kernels run in models of a few parts, each
// with one kind and shape of the model's parts. So the time hardly grows with the model.
#ifndef KVASIR_MODEL_GPU_KERNEL_CHECK_H_
#define KVASIR_MODEL_GPU_KERNEL_CHECK_H_

#include <cstdint>

#include "base/status.h"
#include "base/worker_team.h"
#include "gpu/kernel_trial.h"
#include "kv/layout.h"
#include "model/gpu/units.h"

namespace kvasir {

// The model's weights must have all their memory. `max_rows` are those of a step. Fails as
// KernelTrial::Judge does, or with kResourceExhausted. Frees all memory that it takes.
Status CheckGpuKernels(const GpuModel& model, KvTypes kv_types, uint32_t max_rows, WorkerTeam& team,
                       gpu::KernelTrial& trial);

// Whether `best` is what its definition says, with a good margin in its mass.
bool AreBestOf(const LogitsRow& row, const BestLogits& best, float temperature);

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_KERNEL_CHECK_H_
