// Perplexity of texts under one way of storing KV, and how far another way is from it.
//
// Definition. A text's tokens (control tokens spelled in it are text) are cut into windows of
// `window_tokens` positions; the model's BOS, if it puts one in front of texts, is the first
// position of every window. The next window begins window_tokens / 2 tokens later. Every token is
// scored exactly once, in the first window that holds it. So the first window scores all its tokens
// (without BOS all but the first), and each later window those that the window before did not
// reach. These have at least window_tokens / 2 - 1 tokens before them. A score is the negative
// logarithm of the token's probability in nats. With m their mean over n tokens, perplexity is
// exp(m). Its standard error, by the delta method, is perplexity * s / sqrt(n), where s is the
// standard deviation of the scores.
// This treats scores as independent. Neighbouring scores are not quite independent, so the error is
// slightly too small.
//
// Comparison. All subjects read the same windows, chunk by chunk in turn. Each is compared with
// subject 0 in three ways, where d is the difference of their scores for a token:
// - the ratio of the perplexities, exp(mean d), with the paired standard error
//   ratio * s(d) / sqrt(n);
// - KL(subject 0 || subject) over the whole vocabulary, as the mean of all scored positions;
// - the number of positions at which both have the same most probable token.
// Numerics: softmax in double over float32 logits. Thread: one; rows are shared out to the team.
// Source: Jelinek et al. 1977 (perplexity); Kullback and Leibler 1951.
#ifndef KVASIR_ENGINE_PERPLEXITY_H_
#define KVASIR_ENGINE_PERPLEXITY_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <vector>

#include "base/status.h"
#include "base/worker_team.h"
#include "kv/kv_cache.h"
#include "model/runner.h"

namespace kvasir {

inline constexpr uint32_t kMinPerplexityWindow = 16;

// Text tokens [begin, end) are read, [scored_begin, end) are scored.
struct PerplexityWindow {
  size_t begin = 0;
  size_t end = 0;
  size_t scored_begin = 0;
};

// As defined above. REQUIRES: window_tokens >= kMinPerplexityWindow. None if no token is scored.
std::vector<PerplexityWindow> CutWindows(size_t text_tokens, uint32_t window_tokens, bool bos);

// Mean and spread of numbers that come one by one (Welford 1962).
class RunningMean {
 public:
  void Add(double value);
  uint64_t count() const { return count_; }
  double mean() const { return mean_; }
  double standard_error() const;  // The mean's standard error; 0 for fewer than two numbers.

 private:
  uint64_t count_ = 0;
  double mean_ = 0;
  double squares_ = 0;  // Sum of squared distances from the mean.
};

struct RowComparison {
  double base_nll = 0;  // The target's negative log-likelihood, in nats.
  double nll = 0;
  double kl = 0;  // KL(base || row), >= 0 but for rounding.
  bool same_best = false;
};

// -log softmax(row)[target]. `best`, if given, gets the index of the largest logit.
double NegativeLogLikelihood(std::span<const float> row, TokenId target, uint32_t* best = nullptr);
// REQUIRES: rows of one length; `target` is an index of it.
RowComparison CompareRows(std::span<const float> base, std::span<const float> row, TokenId target);

// What was measured of one subject so far.
struct PerplexityScores {
  RunningMean nll;
  // The comparison with subject 0. Empty for subject 0 itself.
  RunningMean difference;  // nll minus subject 0's.
  RunningMean kl;
  uint64_t same_best = 0;

  double perplexity() const;
  double standard_error() const;
  double ratio() const;  // exp of the mean difference.
  double ratio_standard_error() const;
  double top1_agreement() const;  // Share of positions, in [0, 1].
};

class PerplexityMeter {
 public:
  // One way to compute: both must outlive the meter, and nothing else may use them meanwhile.
  struct Subject {
    ModelRunner* runner = nullptr;
    KvCache* kv = nullptr;
  };
  // REQUIRES: at least one subject; one vocabulary for all.
  PerplexityMeter(std::vector<Subject> subjects, WorkerTeam& team);

  // Scores a whole text, `tokens` without BOS. `progress`, if any, is told how many tokens are
  // scored and goes on while it returns true. kResourceExhausted when a cache is too small for a
  // window, kInternal when logits are not numbers, kCancelled when told to stop.
  Status Score(std::span<const TokenId> tokens, std::optional<TokenId> bos, uint32_t window_tokens,
               const std::function<bool(size_t scored)>& progress);

  // By subject.
  const std::vector<PerplexityScores>& scores() const { return scores_; }

 private:
  Status ScoreWindow(std::span<const TokenId> window, size_t first_scored);
  Status CompareChunk(std::span<const TokenId> targets);

  const std::vector<Subject> subjects_;
  WorkerTeam& team_;
  std::vector<PerplexityScores> scores_;
  std::vector<RowComparison> rows_;  // The results for one chunk and subject.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_PERPLEXITY_H_
