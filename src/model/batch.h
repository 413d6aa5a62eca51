// Batch: what one forward step computes: for each of its sequences some consecutive tokens, at any
// position.
//
// Prefill chunks, single decode tokens and the verification of guesses are one thing here: a
// sequence with one token decodes, one with many prefills. Rows are packed in the order of the
// sequences, without padding. A value that the caller builds for one Run; it owns nothing.
#ifndef KVASIR_MODEL_BATCH_H_
#define KVASIR_MODEL_BATCH_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kernels/rows/best_logits.h"
#include "kv/kv_view.h"

namespace kvasir {

// Consecutive rows of an image, which take the place of their tokens' embeddings. An image whose
// lines are parted by tokens is one BatchImage for each line.
struct BatchImage {
  uint32_t begin = 0;    // The position of its first row.
  uint32_t rows = 0;     // At least 1.
  uint32_t columns = 1;  // Rows in one line of its grid; divides `rows`. Only M-RoPE uses it.
  // [rows, n, d_model] The first vector of a row is its embedding. Further ones are added to the row
  // after the first layers, one after each (DeepStack). May be empty if the step has none of its rows.
  std::span<const float> values = {};

  uint32_t end() const { return begin + rows; }
};

// A LoRA adapter that changes a sequence's rows from the position `start` on.
struct BatchAdapter {
  uint32_t id = 0;  // Its place in CpuModelRunner::UseAdapters.
  float scale = 1.0f;
  uint32_t start = 0;
};

struct BatchSequence {
  std::span<const TokenId> tokens;  // To compute now, at positions start, start + 1, ...
  uint32_t start = 0;
  // Logits are produced for tokens[logits_begin..]; logits_begin == tokens.size() asks for none.
  uint32_t logits_begin = 0;
  // Where its KV lies. Blocks for positions [start, start + tokens.size()) are written and must be
  // this sequence's alone; those before hold the KV of the tokens before `start` (in window groups,
  // of the last window).
  KvView kv;
  // With a count, a runner may have only ModelRunner::best_logits for its rows.
  BestWish best = {};
  bool wants_log_sums = false;  // Log-probabilities will be computed from its logits.
  bool hidden_only = false;     // Its rows of logits get no logits, but ModelRunner::hidden.
  // All images that begin before the end of `tokens`, in order; later ones may follow. Cached ones
  // count too, because M-RoPE's angles depend on them. `tokens` may begin inside an image. They may
  // end inside one unless ImageInput::whole_images(). REQUIRES: empty, or CheckImages succeeds.
  std::span<const BatchImage> images = {};
  std::optional<BatchAdapter> adapter = {};  // REQUIRES: the runner has it; a GPU has none.
  // These two are for draft heads.
  // [n, d_model] Gets the hidden states (as in ModelRunner::hidden) of the last n tokens.
  std::span<float> hidden_out = {};
  uint32_t angle_offset = 0;  // Added to the positions by which RoPE turns.
};

struct Batch {
  std::vector<BatchSequence> sequences;

  uint32_t row_count() const {
    size_t rows = 0;
    for (const BatchSequence& sequence : sequences) rows += sequence.tokens.size();
    return static_cast<uint32_t>(rows);
  }
  uint32_t logits_row_count() const {
    size_t rows = 0;
    for (const BatchSequence& sequence : sequences) {
      rows += sequence.tokens.size() - sequence.logits_begin;
    }
    return static_cast<uint32_t>(rows);
  }
};

// Sequences of the batch in an order that puts those together which begin with the same blocks of
// KV group 0 (depth-first in the tree of their prefixes). O(n log n) comparisons of block tables.
void OrderByPrefix(const Batch& batch, std::vector<uint32_t>& order);

}  // namespace kvasir

#endif  // KVASIR_MODEL_BATCH_H_
