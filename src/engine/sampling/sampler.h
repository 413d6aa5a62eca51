// Sampler: chooses the next token of one sequence from its row of logits.
//
// The options act in this order, which is vLLM's and, where they overlap, Hugging Face's:
//   1. logit_bias           added to the raw logits
//   2. repetition_penalty   over prompt and generated tokens
//   3. presence_penalty, frequency_penalty   over generated tokens only
//   4. DRY (dry.h), and the suppressed tokens
//   5. temperature          0 ends here: the largest logit, ties to the lowest id
//   6. min_p, top_n_sigma   relative to the most probable token
//   7. top_k
//   8. top_p, then typical_p, then XTC   each of the mass that is left
//
// The draw is the inverse of the cumulative distribution in rank order (best token first, ties to
// the lowest id) at the uniform number UniformAt(seed + choice, position). So a choice depends on
// the logits, the options, the tokens seen and the position: never on the batch, the thread or the
// instruction set (the C library is not used: its exponential differs between CPUs in the last
// bit).
//
// Cost: one scan of the block summaries (kernels/rows/logits_row.h) when greedy; otherwise see draw.h.
// Bias and penalties add the cost of the blocks that they touch.
// Thread: one at a time per object; SamplerScratch is shared by the samplers of one thread.
#ifndef KVASIR_ENGINE_SAMPLING_SAMPLER_H_
#define KVASIR_ENGINE_SAMPLING_SAMPLER_H_

#include <array>
#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "engine/sampling/adjusted_row.h"
#include "engine/sampling/dry.h"
#include "kernels/rows/logits_row.h"
#include "request/log_probs.h"
#include "request/sampling_options.h"

namespace kvasir {

// Buffers for one row at a time. They keep their size, so that steady sampling allocates nothing.
struct SamplerScratch {
  explicit SamplerScratch(uint32_t vocab_size)
      : adjusted(vocab_size),
        maxima(LogitsBlocks(vocab_size)),
        sums(maxima.size()),
        ranking(vocab_size),
        selection(vocab_size) {}

  AdjustedRow adjusted;       // The logits after bias, penalties and mask.
  std::vector<float> maxima;  // [blocks] These two summarize (logit - max) / temperature.
  std::vector<float> sums;
  RowBuffer<uint32_t> ranking;    // [vocab] ids, best first.
  RowBuffer<uint32_t> selection;  // [vocab] scratch for TopK, and before that for penalties.
  std::vector<uint64_t> allowed;  // One bit a token, if a grammar says which may come.
  std::vector<TokenId> recent;    // The last tokens of a sequence, with its guesses.
  DryScratch dry;
};

class Sampler {
 public:
  // REQUIRES: options.Validate(vocab_size) is OK. `max_tokens` bounds prompt plus generated tokens;
  // with penalties on, the memory for that many is taken here. Only DRY needs `tokenizer`, which
  // must outlive the sampler.
  Sampler(SamplingOptions options, uint32_t vocab_size, uint32_t max_tokens,
          const Tokenizer* tokenizer = nullptr);

  // Tells the penalties what the sequence contains. Ids outside the vocabulary are our own bug.
  void NotePrompt(std::span<const TokenId> tokens);
  void NoteGenerated(TokenId token);

  // Chooses the token at `position` (its index in the sequence, prompt included), never one of
  // `banned`. Does not call NoteGenerated. `ahead`: generated tokens before `position` that were
  // not noted yet; the choice is as if they had been. `allowed`, if not empty, has a bit for each
  // token that may be chosen. Rows without a finite maximum (all -infinity or NaN) give ArgMax's
  // answer.
  // REQUIRES: logits.values.size() == vocab_size, all ids below it.
  TokenId Sample(const LogitsRow& logits, uint64_t position, SamplerScratch& scratch,
                 std::span<const TokenId> banned = {}, std::span<const TokenId> ahead = {},
                 std::span<const uint64_t> allowed = {}) const;

  // The same token as Sample gives on the whole row, or nullopt if the best logits do not decide it.
  // REQUIRES: they are those of best_wish(), or more.
  std::optional<TokenId> Sample(const BestLogits& best, uint64_t position, SamplerScratch& scratch,
                                std::span<const TokenId> banned = {},
                                std::span<const TokenId> ahead = {},
                                std::span<const uint64_t> allowed = {}) const;
  BestWish best_wish() const;

  const SamplingOptions& options() const { return options_; }
  // Whether Sample without banned tokens chooses the largest logit, unless its token is suppressed.
  bool takes_largest() const {
    return options_.greedy() && options_.logit_bias.empty() && !options_.has_penalties() &&
           !options_.dry.on();
  }
  bool Suppresses(TokenId token) const;

 private:
  struct Seen {
    TokenId id{};
    uint32_t generated = 0;
  };
  // The last `count` of the noted tokens and `ahead`, oldest first.
  std::span<const TokenId> Recent(size_t count, std::span<const TokenId> ahead,
                                  SamplerScratch& scratch) const;
  // Applies all to scratch.adjusted, and returns the index of its largest value.
  uint32_t Adjust(std::span<const TokenId> banned, std::span<const TokenId> ahead,
                  std::span<const uint64_t> allowed, SamplerScratch& scratch) const;
  void PenalizeAll(std::span<const TokenId> ahead, AdjustedRow& logits) const;
  void PenalizeRecent(std::span<const TokenId> ahead, SamplerScratch& scratch) const;
  void Penalize(TokenId token, uint32_t times_generated, AdjustedRow& logits) const;

  SamplingOptions options_;
  uint32_t vocab_size_;
  const Tokenizer* tokenizer_;
  bool penalizes_all_;  // There are penalties, and they see the whole sequence.
  bool keeps_history_;
  size_t generated_count_ = 0;
  std::vector<TokenId> history_;  // With keeps_history_, all noted tokens.
  // With penalizes_all_, the distinct tokens of the sequence, sorted by id. A table of the whole
  // vocabulary would cost up to 2 MiB for each sequence in the queue.
  std::vector<Seen> seen_;
};

LogProbReport ReportLogProbs(const LogitsRow& logits, TokenId token, uint32_t top_count,
                             SamplerScratch& scratch);
// nullopt if the report needs other logits. REQUIRES: `best` has the blocks' sums.
std::optional<LogProbReport> ReportLogProbs(const BestLogits& best, TokenId token,
                                            uint32_t top_count, SamplerScratch& scratch);
uint32_t RankOf(const LogitsRow& logits, TokenId token);

// e^x for x <= 0, relative error <= 1e-14, the same bits everywhere; 0 below -708.
double ExpNonPositive(double x);

// The sampler's random numbers: a pure function of key and counter, Philox-4x32 with 10 rounds. A
// generator with state would tie a sequence's draws to the order in which sequences are stepped.
// Source: Salmon, Moraes, Dror and Shaw, "Parallel random numbers: as easy as 1, 2, 3", SC 2011.
std::array<uint32_t, 4> Philox4x32(std::array<uint32_t, 4> counter, std::array<uint32_t, 2> key);

// Uniform in [0, 1) with 53 bits: the draw for the token at `position` under `seed`.
double UniformAt(uint64_t seed, uint64_t position);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SAMPLING_SAMPLER_H_
