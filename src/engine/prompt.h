// Prompt: all that the model reads before it answers. A value, which is moved from where it is made
// (prompt_of_chat.h) into the scheduler. The cache sees it through a KvPrompt.
#ifndef KVASIR_ENGINE_PROMPT_H_
#define KVASIR_ENGINE_PROMPT_H_

#include <vector>

#include "base/ids.h"
#include "kv/prompt_places.h"

namespace kvasir {

struct Prompt {
  std::vector<TokenId> tokens;
  PromptPlaces places = {};
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PROMPT_H_
