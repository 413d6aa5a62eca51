// Explanation: what a reply says about reuse, time and progress if the client asks for it. Values.
#ifndef KVASIR_PROTOCOL_EXPLANATION_H_
#define KVASIR_PROTOCOL_EXPLANATION_H_

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "protocol/ignored_field.h"
#include "protocol/reuse_loss.h"
#include "request/adapter.h"
#include "request/request.h"

namespace kvasir {

// The place where a prompt differs from the cached branch with the longest common prefix.
struct Divergence {
  uint32_t prompt = 0;  // Which prompt of the request.
  uint32_t token = 0;   // Index of the first token that is not in the cache.
  // A few tokens of the prompt's text: before `token`, and from `token` on.
  std::string before;
  std::string after;
  bool retokenized = false;  // The cached branch has the same text there in other tokens.
};

// A store that lacks KV of a prewarming request.
struct UnsavedPlace {
  std::string store;
  std::string address;
  std::string reason;
};

// The "kvasir" block: where the time went, and what was reused.
struct Explanation {
  uint64_t prompt_tokens = 0;
  uint64_t cached_tokens = 0;
  StoredTokens stored_tokens;  // Part of cached_tokens.
  // As in RequestSummary; nullopt if the model has no recurrent layers.
  std::optional<uint64_t> stateless_tokens;
  StoreSkips store_skips{};
  ImageTokens image_tokens;
  AdapterChoice adapter;
  std::optional<uint32_t> adapter_start;  // In the first prompt. nullopt: that does not invoke it.
  // The first prompt's last full block, as GET /v1/kv names it. Empty: there is none.
  std::string last_block;
  std::optional<Divergence> diverged_at;
  std::optional<ReuseLoss> lost;
  uint64_t draft_tokens = 0;           // Guessed tokens that were verified,
  uint64_t accepted_draft_tokens = 0;  // and those of them that were right.
  uint64_t resumed_tokens = 0;         // Output tokens that abandoned attempts have decoded.
  double queue_ms = 0;
  double prefill_ms = 0;
  double decode_ms = 0;
  double saved_ms = 0;  // The estimated prefill time of the cached tokens.
  std::vector<IgnoredField> ignored;
  std::vector<IgnoredField> omitted;
  // It stands beside the block, also if the client has not asked for that.
  std::vector<UnsavedPlace> not_saved;
  bool has_block = true;
};

// The explanation as a further member of a JSON object, with the comma before it.
std::string ExplanationMember(const Explanation& explanation);
// The JSON text of an object that has members, with the explanation if there is one.
std::string WithExplanation(std::string object, const std::optional<Explanation>& explanation);

// "prompt_progress" as a further member of a JSON object, with the comma before it.
std::string ProgressMember(const PromptProgress& progress);

}  // namespace kvasir

#endif  // KVASIR_PROTOCOL_EXPLANATION_H_
