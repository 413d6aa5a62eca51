// PromptCache: finds, computes and pins the KV of named prompts, and waits for the engine's answers.
// Thread: the PromptKeeper's.
#ifndef KVASIR_API_CACHE_PROMPT_CACHE_H_
#define KVASIR_API_CACHE_PROMPT_CACHE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "api/served_model.h"
#include "base/stop_check.h"
#include "kv/kv_cache.h"

namespace kvasir {

// The blocks with which every chat about one text begins.
struct StartBlocks {
  // REQUIRES: `start` is from StartOfNamedPrompt, and has tokens.
  StartBlocks(const BlockHash& prompt_root, Prompt start, uint32_t block_tokens);

  KvPrompt view() const { return {root, prompt.tokens, names, {}, marks}; }
  uint32_t tokens() const { return prompt.places.system_tokens; }

  BlockHash root;
  Prompt prompt;
  std::vector<KvMark> marks;
  std::vector<BlockHash> names;
};

class PromptCache {
 public:
  using Start = std::shared_ptr<const StartBlocks>;
  struct Places {
    bool in_memory = false;
    bool in_store = false;
  };

  // No call waits any longer once `stops` returns true. REQUIRES: `model` is a decoder, and outlives it.
  PromptCache(const ServedModel& model, KvLayout layout, StopCheck stops)
      : model_(model), layout_(std::move(layout)), stops_(std::move(stops)) {}

  // Where each lies whole. With `asks_stores`, the stores also count that as a use, so they keep it.
  // nullopt: the engine has not answered.
  std::optional<std::vector<Places>> Locate(std::span<const Start> starts, bool asks_stores) const;
  // Loads or computes the KV, and saves it. False if that was refused, or ended by `is_outdated`.
  bool Prefill(const Start& start, const ClearGeneration& generation,
               const StopCheck& is_outdated) const;
  // Pins it for a day. False if it has no room, or is not in memory.
  bool Pin(const Start& start) const;
  void Unpin(const Start& start) const;

  // What so many tokens take in memory, and about what they take in a store.
  uint64_t BytesInMemory(uint32_t tokens) const { return BytesOf(tokens, /*is_stored=*/false); }
  uint64_t BytesInStore(uint32_t tokens) const { return BytesOf(tokens, /*is_stored=*/true); }
  uint64_t memory_bytes() const;
  // The size of the largest store; 0 if there is none, and UINT64_MAX if a remote one tells none.
  uint64_t store_bytes() const;
  bool has_working_store() const;
  // It changes when this server's traffic may have evicted KV, or has filled another part of a store.
  uint64_t traffic_mark() const;

 private:
  uint64_t BytesOf(uint32_t tokens, bool is_stored) const;

  const ServedModel& model_;
  const KvLayout layout_;
  const StopCheck stops_;
};

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_PROMPT_CACHE_H_
