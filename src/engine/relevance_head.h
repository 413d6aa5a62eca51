// RelevanceHead: turns the last hidden state of a reranker's prompt into the log-odds that the
// document is relevant, or that of a question into the logits of its labels.
//
// It has the rows of the model's classifier, or those of the output matrix for "yes" and "no". So
// ranking computes no other logits. Thread: immutable.
#ifndef KVASIR_ENGINE_RELEVANCE_HEAD_H_
#define KVASIR_ENGINE_RELEVANCE_HEAD_H_

#include <span>
#include <vector>

#include "base/status.h"
#include "engine/vector_settings.h"
#include "gguf/file.h"
#include "gguf/vector_keys.h"
#include "model/weights.h"

namespace kvasir {

class RelevanceHead {
 public:
  // The error says why this model cannot rank. `loading` are the options of Weights::Load.
  static StatusOr<RelevanceHead> Load(const GgufFile& file, const ModelConfig& config,
                                      const Weights& weights, const WeightsLoadOptions& loading,
                                      const VectorSettings& settings);

  // Appends the token's row of the output matrix. False if it has none.
  bool Add(const ModelConfig& config, const Weights& weights, TokenId token);
  size_t row_count() const { return rows_.size(); }

  // REQUIRES: `hidden` has the model's width.
  double Logit(size_t row, std::span<const double> hidden) const;
  double LogOdds(std::span<const double> hidden) const;

 private:
  std::vector<std::vector<float>> rows_;  // Labels, or "relevant" and perhaps its opposite.
  double scale_ = 1.0;                    // These two as for the model's logits.
  double cap_ = 0.0;
};

// The labels with which a chat model answers one type of question.
struct DecisionLabels {
  std::vector<std::string> names;
  // "A" and " A" are different tokens. Each head ends before the first label that is not one token.
  RelevanceHead bare, spaced;
  double temperature = 1.0;
};
using DecisionHead = std::array<DecisionLabels, kQuestionTypes.size()>;

// The error says why this model cannot answer such questions.
StatusOr<DecisionHead> LoadDecisionHead(const GgufFile& file, const ModelConfig& config,
                                        const Weights& weights, const Tokenizer& tokenizer);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_RELEVANCE_HEAD_H_
