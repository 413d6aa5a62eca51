// Sampler: chooses the next token of one sequence from its row of logits.
//
// The options act in this order, which is vLLM's and, where they overlap, Hugging Face's:
//   1. logit_bias           added to the raw logits
//   2. repetition_penalty   over prompt and generated tokens
//   3. presence_penalty, frequency_penalty   over generated tokens only
//   4. temperature          0 ends here: the largest logit, ties to the lowest id
//   5. min_p                relative to the most probable token
//   6. top_k
//   7. top_p                of the mass that 5 and 6 left
// Steps 5 to 7 each keep the best-ranked tokens, so what survives is a prefix of the ranking.
//
// The draw is the inverse of the cumulative distribution in rank order (best token first, ties to
// the lowest id) at the uniform number UniformAt(seed + choice, position). So a choice depends on
// the logits, the options, the tokens seen and the position: never on the batch, the thread or the
// instruction set (the C library is not used: its exponential differs between CPUs in the last
// bit).
//
// Cost: one scan of the block summaries (kernels/rows/logits_row.h) when greedy; otherwise the
// ranking is read through TopK in windows of 64, 512, ... until the draw is decided, in practice in
// the first window. Bias and penalties add the cost of the blocks that they touch.
// Thread: one at a time per object; SamplerScratch is shared by the samplers of one thread.
#ifndef KVASIR_ENGINE_SAMPLING_SAMPLER_H_
#define KVASIR_ENGINE_SAMPLING_SAMPLER_H_

#include <array>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "engine/sampling/adjusted_row.h"
#include "kernels/rows/logits_row.h"

namespace kvasir {

// Below this a temperature counts as 0: dividing logits by less only overflows.
inline constexpr float kGreedyTemperature = 1e-5f;

struct SamplingOptions {
  float temperature = 0.0f;         // >= 0; 0 is greedy.
  uint32_t top_k = 0;               // Keep this many best tokens; 0 keeps all.
  float top_p = 1.0f;               // In (0, 1]; keep the smallest best set with this mass.
  float min_p = 0.0f;               // In [0, 1]; keep tokens with p >= min_p * p(best).
  float repetition_penalty = 1.0f;  // > 0; seen tokens: logit / r if positive, else logit * r.
  float presence_penalty = 0.0f;    // In [-2, 2]; subtracted once from each generated token.
  float frequency_penalty = 0.0f;   // In [-2, 2]; subtracted once per time it was generated.
  std::vector<std::pair<TokenId, float>> logit_bias;  // Finite, or -infinity: never this token.
  uint64_t seed = 0;
  // Which of several answers to one prompt. Answer i is what `seed + i` gives for a single answer.
  uint32_t choice = 0;

  bool greedy() const { return temperature < kGreedyTemperature; }
  bool has_penalties() const {
    return repetition_penalty != 1.0f || presence_penalty != 0.0f || frequency_penalty != 0.0f;
  }

  // kInvalidArgument naming the first value that is not a number or outside its range, or a bias
  // for an id outside [0, vocab_size) or given twice.
  Status Validate(uint32_t vocab_size) const;
};

// How tokens are chosen where a request or a command does not say it. These are the defaults of
// other servers for local models: with the whole distribution, a small model looks broken.
struct SamplingDefaults {
  float temperature = 0.8f;
  uint32_t top_k = 40;
  float top_p = 0.95f;
  float min_p = 0.05f;
  float repetition_penalty = 1.0f;
  float presence_penalty = 0.0f;
  float frequency_penalty = 0.0f;

  void ApplyTo(SamplingOptions* options) const;
};

// Buffers for one row at a time; sized once, so that sampling allocates nothing.
struct SamplerScratch {
  explicit SamplerScratch(uint32_t vocab_size)
      : adjusted(vocab_size), scaled(vocab_size), ranking(vocab_size), selection(vocab_size) {}

  AdjustedRow adjusted;           // The logits after bias, penalties and mask.
  RowBuffer<float> scaled;        // [vocab] (logit - max) / temperature.
  RowBuffer<uint32_t> ranking;    // [vocab] ids, best first.
  RowBuffer<uint32_t> selection;  // [vocab] scratch for TopK.
  std::vector<uint64_t> allowed;  // One bit a token, if a grammar says which may come.
};

class Sampler {
 public:
  // REQUIRES: options.Validate(vocab_size) is OK. `max_tokens` bounds prompt plus generated tokens;
  // with penalties on, the memory for that many is taken here.
  Sampler(SamplingOptions options, uint32_t vocab_size, uint32_t max_tokens);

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

  const SamplingOptions& options() const { return options_; }
  // Whether Sample without banned tokens reads nothing but the largest logit and its index.
  bool takes_largest() const { return options_.greedy() && largest_read() == 1; }
  // How many of the largest logits Sample reads without banned tokens, if it reads no others; 0: all.
  uint32_t largest_read() const {
    if (!options_.logit_bias.empty() || options_.has_penalties()) return 0;
    return options_.greedy() ? 1 : options_.top_k;
  }

 private:
  struct Seen {
    TokenId id{};
    uint32_t generated = 0;
  };
  void Adjust(AdjustedRow& logits, std::span<const TokenId> ahead) const;
  void Penalize(TokenId token, uint32_t times_generated, AdjustedRow& logits) const;

  SamplingOptions options_;
  uint32_t vocab_size_;
  // The distinct tokens of the sequence, sorted by id; empty without penalties. A table of the whole
  // vocabulary would cost up to 2 MiB for each sequence in the queue.
  std::vector<Seen> seen_;
};

struct TokenLogProb {
  TokenId token;
  float log_prob;
};

// Log-probabilities of the raw logits, whatever the sampling options: of `token`, and of the
// `top_count` best into `top`, best first.
struct LogProbReport {
  float log_prob = 0.0f;
  std::vector<TokenLogProb> top;
  uint32_t rank = 0;  // 1: it was the most probable token. Only set for tokens of a prompt.
};
LogProbReport ReportLogProbs(const LogitsRow& logits, TokenId token, uint32_t top_count,
                             SamplerScratch& scratch);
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
