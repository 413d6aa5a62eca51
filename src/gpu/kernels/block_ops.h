// BlockRowOps: the operations of row programs (kernels/rows/row_program.h), for a thread block.
// CpuRowOps (model/cpu/row_ops.h) describes them. All threads call them together, and each ends with
// a barrier.
#ifndef KVASIR_GPU_KERNELS_BLOCK_OPS_H_
#define KVASIR_GPU_KERNELS_BLOCK_OPS_H_

#include "gpu/kernels/numbers.h"
#include "kernels/rows/row_program.h"

namespace kvasir::gpu {

class BlockRowOps {
 public:
  __device__ static void Copy(float* to, const float* from, uint32_t count) {
    Map(to, count, [&](uint32_t i) { return from[i]; });
  }
  __device__ static void Save(float* to, const float* from, uint32_t count) {
    Copy(to, from, count);
  }
  __device__ static void Deal(float* first, float* second, const float* both, uint32_t run,
                              uint32_t count) {
    Map(first, count, [&](uint32_t i) { return both[i + i / run * run]; });
    Map(second, count, [&](uint32_t i) { return both[i + i / run * run + run]; });
  }

  __device__ static void Add(float* x, const float* y, uint32_t count) {
    Map(x, count, [&](uint32_t i) { return x[i] + y[i]; });
  }
  __device__ static void MultiplyBy(float* x, const float* y, uint32_t count) {
    Map(x, count, [&](uint32_t i) { return x[i] * y[i]; });
  }
  __device__ static void Scale(float* x, float factor, uint32_t count) {
    Map(x, count, [&](uint32_t i) { return x[i] * factor; });
  }
  __device__ static void SigmoidGate(float* x, const float* gates, uint32_t count) {
    Map(x, gates, count, math::SigmoidGated);
  }
  __device__ static void SiluGate(float* x, const float* gates, uint32_t count) {
    Map(x, gates, count, math::SiluGated);
  }
  __device__ static void Strengths(float* x, uint32_t count) {
    for (uint32_t i = threadIdx.x; i < count; i += blockDim.x) x[i] = math::Logistic(x[i]);
    __syncthreads();
  }
  __device__ static void Decays(float* steps, const float* bias, const float* rates, float* decays,
                                uint32_t count) {
    for (uint32_t i = threadIdx.x; i < count; i += blockDim.x) {
      const float rate = rates[i], step = math::Softplus(steps[i] + bias[i]);
      steps[i] = step;
      decays[i] = math::DecayOf(rate, step);
    }
    __syncthreads();
  }

  __device__ static void ScaleGroups(float* x, uint32_t count, uint32_t width,
                                     const float* factors) {
    Map(x, count, [&](uint32_t i) { return x[i] * factors[i / width]; });
  }
  __device__ static void ScaleToLengths(float* x, uint32_t count, uint32_t width, float length,
                                        float epsilon) {
    ForGroupsOfWarp(x, count, width, [&](float* group, uint32_t) {
      float sum = 0;
#pragma unroll 8
      for (uint32_t i = Lane() % 16; i < width; i += 16) sum = fmaf(group[i], group[i], sum);
      const float factor = length / sqrtf(SumOfLanes<8>(sum) + epsilon);
      MapAmong(Lane(), 32, group, width, [&](uint32_t i) { return group[i] * factor; });
    });
  }
  __device__ static void RmsNorms(float* x, uint32_t count, NormedGroups norm) {
    ForGroupsOfWarp(x, count, norm.width, [&](float* group, uint32_t index) {
      const float factor = InverseRms(group, norm.width, norm.epsilon);
      const float* const weights = norm.weights + index * norm.weight_stride;
      MapAmong(Lane(), 32, group, norm.width, [&](uint32_t i) {
        return group[i] * factor * (norm.weights == nullptr ? 1.0f : weights[i]);
      });
    });
  }

  template <typename InputOf>
  __device__ static void Convolve(InputOf input_of, uint32_t taps, const float* weights,
                                  const float* bias, bool silu, float* out, uint32_t count) {
    using Four = Vector<float, 4>;
    for (uint32_t at = threadIdx.x * 4; at < count; at += blockDim.x * 4) {
      Four sums = bias == nullptr ? Four{} : At<Four>(bias + at);
#pragma unroll 4
      for (uint32_t tap = 0; tap < taps; ++tap) {
        const float* const input = input_of(tap);
        if (input == nullptr) continue;
        const Four by = At<Four>(weights + tap * count + at), values = At<Four>(input + at);
#pragma unroll
        for (int i = 0; i < 4; ++i) sums[i] = fmaf(by[i], values[i], sums[i]);
      }
#pragma unroll
      for (int i = 0; i < 4 && silu; ++i) sums[i] = math::Silu(sums[i]);
      At<Four>(out + at) = sums;
    }
    __syncthreads();
  }

 private:
  static constexpr uint32_t kAtOnce = 4;  // Values whose loads overlap.

  // out[i] = value(i), shared among so many threads.
  template <typename Value>
  __device__ static void MapAmong(uint32_t own, uint32_t threads, float* out, uint32_t count,
                                  Value value) {
    for (uint32_t first = own; first < count; first += kAtOnce * threads) {
      float values[kAtOnce] = {};
#pragma unroll
      for (uint32_t i = 0; i < kAtOnce; ++i) {
        if (first + i * threads < count) values[i] = value(first + i * threads);
      }
#pragma unroll
      for (uint32_t i = 0; i < kAtOnce; ++i) {
        if (first + i * threads < count) out[first + i * threads] = values[i];
      }
    }
  }
  template <typename Value>
  __device__ static void Map(float* out, uint32_t count, Value value) {
    MapAmong(threadIdx.x, blockDim.x, out, count, value);
    __syncthreads();
  }
  // x = gated(gate, x). The arithmetic has branches, so all loads come before it.
  template <typename Gated>
  __device__ static void Map(float* x, const float* gates, uint32_t count, Gated gated) {
    using Four = Vector<float, 4>;
    for (uint32_t at = threadIdx.x * 4; at < count; at += blockDim.x * 4) {
      const Four by = At<Four>(gates + at);
      Four values = At<Four>(x + at);
#pragma unroll
      for (int i = 0; i < 4; ++i) values[i] = gated(by[i], values[i]);
      At<Four>(x + at) = values;
    }
    __syncthreads();
  }

  template <typename Visit>
  __device__ static void ForGroupsOfWarp(float* x, uint32_t count, uint32_t width, Visit visit) {
    for (uint32_t index = Warp(); index * width < count; index += WarpCount())
      visit(x + index * width, index);
    __syncthreads();
  }
};

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNELS_BLOCK_OPS_H_
