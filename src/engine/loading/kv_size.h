// How many bytes of KV memory a model wants, and how the bytes that it gets are divided into blocks.
// Thread: pure functions. All REQUIRE a valid layout.
#ifndef KVASIR_ENGINE_LOADING_KV_SIZE_H_
#define KVASIR_ENGINE_LOADING_KV_SIZE_H_

#include <cstdint>
#include <vector>

#include "base/status.h"
#include "engine/loading/loaded_model.h"
#include "engine/loading/memory_plan.h"
#include "kv/sizing.h"

namespace kvasir {

struct KvSize {
  std::vector<uint32_t> block_counts;  // By group.
  uint32_t context_tokens = 0;
  StateCounts states;
  uint64_t shared_bytes = 0;  // As in KvCache::Options.
};

KvNeeds KvNeedsOf(const LoadedModelOptions& options, const ModelConfig& config,
                  const KvLayout& layout);

// kInvalidArgument, with advice, if the bytes or the model do not allow the context.
StatusOr<KvSize> SizeKv(const LoadedModelOptions& options, const ModelConfig& config,
                        const KvLayout& layout);

// Takes the head's blocks out of a KV memory of given size, unless that shortens the context.
Status MakeRoomForHead(const ModelConfig& config, const KvLayout& layout, const KvSize& plain,
                       LoadedModelOptions& options);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_KV_SIZE_H_
