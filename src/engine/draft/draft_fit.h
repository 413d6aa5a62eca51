// How a draft model fits to its model: in windows, or with a share of the KV memory.
// Thread: pure functions.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_FIT_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_FIT_H_

#include <cstdint>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"

namespace kvasir {

// What a draft's file says without its weights.
struct DraftOutline {
  ModelConfig config;
  // It has its own tokenizer or too short a context, and so runs as in window_source.h.
  bool needs_windows = true;

  static StatusOr<DraftOutline> InWindows(const GgufFile& draft);
  // Without windows if it can. `context_tokens` is 0 for the model's own context.
  static StatusOr<DraftOutline> For(const GgufFile& draft, const GgufFile& model,
                                    uint32_t context_tokens);
};

// Divides the KV memory so that the parts of a model and of its draft hold equally many tokens.
// The default value stands for no draft.
struct DraftKvShare {
  double ratio = 0;          // The draft's bytes for each byte of the model.
  uint64_t least_bytes = 0;  // The draft cannot be loaded with fewer.

  uint64_t DraftBytes(uint64_t model_bytes) const;
  // The model's part of `total`. Together with its DraftBytes it is at most `total`, unless it is 0.
  uint64_t ModelBytes(uint64_t total) const;
  // A total whose ModelBytes are at least `model_bytes`.
  uint64_t Total(uint64_t model_bytes) const;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_FIT_H_
