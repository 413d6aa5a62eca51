// AttentionKernels: the kernels for one shape of attention, and the sizes of their thread blocks.
//
// A block has the query heads that share a KV head, or a band of them, for the rows of a tile. It gets
// fewer warps if the device has too little shared memory. Thread: that of the device.
#ifndef KVASIR_MODEL_GPU_ATTENTION_KERNELS_H_
#define KVASIR_MODEL_GPU_ATTENTION_KERNELS_H_

#include <array>
#include <cstdint>

#include "gpu/attention_params.h"
#include "gpu/device.h"
#include "kv/layout.h"
#include "model/layers/attention.h"

namespace kvasir {

struct AttentionKernels {
  struct Attend {
    gpu::Kernel<gpu::AttendParams> kernel;
    uint32_t warps;
    uint32_t shared_bytes;
    uint32_t band_heads;
    uint32_t blocks;  // For one piece.
    uint32_t tile_rows;
    uint32_t shares;  // The pieces that keep the device busy.
  };

  // Requires them from the device.
  AttentionKernels(const Attention& shape, KvTypes types, gpu::Device& device);

  gpu::Kernel<gpu::PrepareHeadsParams> prepare;
  gpu::Kernel<gpu::QuantizeKeysParams> quantize;  // Only for staged keys.
  std::array<Attend, 2> attend;                   // By TileKind.
  gpu::Kernel<gpu::CollectParams> collect;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_GPU_ATTENTION_KERNELS_H_
