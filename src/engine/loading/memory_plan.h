// The memory plan: how a process divides the available memory, before it reads any weights.
//
// docs/SPEED.md gives the order in which the parts are served.
// Invariant: unless missing_bytes says otherwise, total_bytes() is at most room_bytes.
// Thread: pure functions.
#ifndef KVASIR_ENGINE_LOADING_MEMORY_PLAN_H_
#define KVASIR_ENGINE_LOADING_MEMORY_PLAN_H_

#include <cstdint>
#include <string>
#include <vector>

namespace kvasir {

struct MemoryRoom {
  uint64_t available_bytes = 0;         // What the process can get now.
  uint64_t capacity_bytes = 0;          // What it could get without other programs.
  uint64_t address_bytes = UINT64_MAX;  // What `ulimit -v` leaves.
  uint32_t sharers = 0;  // In a multi-model server, so many models should fit at a time.
};

// A draft model's KV is included. All are 0 if the KV is on a GPU.
struct KvNeeds {
  uint64_t given_bytes = 0;  // The user's size; 0: the plan decides.
  uint64_t least_bytes = 0;  // For the context that was asked for, or else a short one.
  uint64_t usual_bytes = 0;  // For one long conversation.
  uint64_t most_bytes = 0;   // For a batch of full contexts.
  double head_share = 0;     // What a draft head keeps on top of each byte.
  uint64_t agent_bytes = 0;  // For the context that coding agents need.
};

struct MemoryNeeds {
  uint64_t weight_bytes = 0;
  uint64_t expert_bytes = 0;  // The part of the weights that can stay on the disk.
  uint64_t adapter_bytes = 0;
  uint64_t draft_bytes = 0;    // A draft that the user has named.
  uint64_t working_bytes = 0;  // The program, its tokenizer, and the scratch memory of steps.
  uint64_t stack_bytes = 0;    // Addresses for the threads that will start.
  KvNeeds kv = {};
  uint64_t least_buffer_bytes = 0;  // For transfers to and from stores.
  uint64_t buffer_bytes = 0;
  uint64_t request_bytes = 0;
  uint64_t image_request_bytes = 0;  // In addition, with an encoder.
  // The model works without these.
  uint64_t encoder_bytes = 0;
  uint64_t head_bytes = 0;  // Its own draft head, or the default draft model.
  // What compact panels of IQ1, IQ2 and IQ3 would save, and the experts' part of that.
  uint64_t compact_saving_bytes = 0;
  uint64_t compact_expert_saving_bytes = 0;
  // Prefill steps that suit a model with many experts, and their additional working memory; or 0.
  uint32_t long_step_rows = 0;
  uint64_t long_step_bytes = 0;
  // Further rows of logits for scoring beside usual steps, and the working memory of each; or 0.
  uint32_t scoring_rows = 0;
  uint64_t scoring_row_bytes = 0;
};

// A part that is left out has 0 bytes.
struct MemoryPlan {
  uint64_t weight_bytes = 0;        // Without mapped experts.
  uint64_t expert_cache_bytes = 0;  // Left to the page cache, for mapped experts.
  uint64_t adapter_bytes = 0;
  uint64_t kv_bytes = 0;
  uint64_t encoder_bytes = 0;
  uint64_t draft_bytes = 0;  // With the KV of a draft head.
  uint64_t buffer_bytes = 0;
  uint64_t request_bytes = 0;
  uint64_t working_bytes = 0;  // With the index of the KV cache.

  bool maps_experts = false;
  uint64_t compact_saving_bytes = 0;  // If it is not 0, low-bit weights stay compact.
  uint32_t long_step_rows = 0;        // 0: no step exceeds the usual limit.
  uint32_t scoring_rows = 0;
  bool kv_is_default = false;      // So the cache may shrink when the machine is short of memory.
  uint64_t file_weight_bytes = 0;  // Weights that every step reads from a mapped file. Set at load.
  uint64_t reserve_bytes = 0;      // The machine is short if less than this is available.
  uint64_t room_bytes = 0;
  std::string draft_name = {};  // Set at load, if there is a draft model.

  struct Part {
    const char* key;  // In JSON.
    const char* name;
    uint64_t bytes;
  };
  std::vector<Part> parts() const;
  uint64_t total_bytes() const;
  uint64_t missing_bytes() const;
  // "900 MiB of 2000 MiB available: weights 500 MiB, KV cache 400 MiB"
  std::string Text() const;
};

MemoryPlan PlanMemory(const MemoryNeeds& needs, const MemoryRoom& room);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_MEMORY_PLAN_H_
