// Adapter: a LoRA adapter that is loaded beside its model, as requests see it (docs/ADAPTERS.md).
//
// A plain adapter changes all tokens. An activated one changes only those from its invocation on, so
// the KV before that is the base's. Values. Source: Greenewald et al., "Activated LoRA" (arXiv 2504.12397).
#ifndef KVASIR_REQUEST_ADAPTER_H_
#define KVASIR_REQUEST_ADAPTER_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/ids.h"
#include "kv/block_hash.h"
#include "request/prompt.h"

namespace kvasir {

struct Adapter {
  uint32_t id = 0;
  std::string name;         // For a request's "model". Empty: it can be chosen only by its id.
  std::string path;         // As the user has typed it.
  bool is_default = false;  // It applies to requests that choose no other.
  BlockHash digest;         // Covers its weights, and nothing else.
  std::vector<TokenId> invocation;  // Empty for a plain adapter.
  float scale = 1.0f;               // For requests that give none.
  std::string text_digest =
      {};  // Covers its tokenizer, template and sampling. Empty: the base's apply.
  std::string problem = {};  // Not empty: why it was not loaded. Its requests must fail.

  bool is_activated() const { return !invocation.empty(); }
  const std::string& shown() const { return name.empty() ? path : name; }
  // Lets a router see that two servers have different adapters under one name.
  std::string Tag() const;
};

// The invocations of an adapter in one prompt.
struct Invocations {
  size_t count = 0;
  BlockHash tail{};  // The digest of the tokens from the last one on.

  // Whether the last one, which decides, is certainly still in a truncated form of the prompt.
  bool SurviveIn(const Invocations& cut) const { return cut.count >= count || cut.tail == tail; }
};

// What a request asks for.
struct AdapterChoice {
  const Adapter* adapter = nullptr;  // Null: the base answers.
  float scale = 1.0f;

  bool is_plain() const { return adapter != nullptr && !adapter->is_activated(); }
  bool is_activated() const { return adapter != nullptr && adapter->is_activated(); }

  // The adapter from the token `start` on. REQUIRES: there is one.
  PromptAdapter From(uint32_t start) const;
  // As in PEFT, an activated adapter begins with the first token of its last invocation. nullopt if
  // the base answers, also because the prompt has no invocation.
  std::optional<PromptAdapter> For(std::span<const TokenId> prompt) const;
  Invocations InvocationsIn(std::span<const TokenId> prompt) const;  // None unless it is activated.
};

AdapterChoice DefaultAdapter(std::span<const Adapter> adapters);

}  // namespace kvasir

#endif  // KVASIR_REQUEST_ADAPTER_H_
