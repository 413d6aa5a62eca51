// What a clear of a named prompt does beyond that of its KV. Thread: the exchange's strand.
#ifndef KVASIR_API_CACHE_PROMPT_CLEAR_H_
#define KVASIR_API_CACHE_PROMPT_CLEAR_H_

#include <optional>
#include <string>

#include "api/cache/kv_clear_reply.h"
#include "api/call.h"

namespace kvasir {

// The prompt that a clear's `model` names, also if only its stored data is left; else nullopt.
std::optional<std::string> ClearedPrompt(const ApiCall& call, const std::string& model);

// Sets the clearing's order, has a library list its folder, and begins to erase its converted texts.
// REQUIRES: the KV is cleared afterwards.
void BeginClearOfPrompt(const ApiCall& call, const std::string& prompt, KvClearing* clearing);

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_PROMPT_CLEAR_H_
