// How a draft model fits to its model: the same vocabulary, enough context, and a share of the KV memory.
// Thread: pure functions.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_FIT_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_FIT_H_

#include <cstdint>
#include <string>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"
#include "text/tokenizer/vocabulary.h"

namespace kvasir {

// What a draft's file says without its weights.
struct DraftOutline {
  ModelConfig config;
  Vocabulary vocabulary;
  std::string path;  // For messages. Read leaves it empty.

  static StatusOr<DraftOutline> Read(const GgufFile& file);
  // kInvalidArgument unless the draft has the context, and all tokens of ordinary text have the same
  // ids as in `model`. Models of one family often differ in their reserved and padding tokens.
  Status CheckFits(const Vocabulary& model, uint32_t context_tokens) const;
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
