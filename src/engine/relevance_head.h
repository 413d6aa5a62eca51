// RelevanceHead: turns the last hidden state of a reranker's prompt into the log-odds that the
// document is relevant.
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
#include "model/weights.h"

namespace kvasir {

class RelevanceHead {
 public:
  // The error says why this model cannot rank. `loading` are the options of Weights::Load.
  static StatusOr<RelevanceHead> Load(const GgufFile& file, const ModelConfig& config,
                                      const Weights& weights, const WeightsLoadOptions& loading,
                                      const VectorSettings& settings);

  // REQUIRES: `hidden` has the model's width.
  double LogOdds(std::span<const double> hidden) const;

 private:
  std::vector<std::vector<float>> rows_;  // For "relevant", and perhaps for the opposite.
  double scale_ = 1.0;                    // These two as for the model's logits.
  double cap_ = 0.0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_RELEVANCE_HEAD_H_
