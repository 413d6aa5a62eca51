// Takes the rows of a RelevanceHead from a model's weights. Thread: any.
#ifndef KVASIR_ENGINE_LOADING_LOAD_HEADS_H_
#define KVASIR_ENGINE_LOADING_LOAD_HEADS_H_

#include "base/status.h"
#include "engine/vector_settings.h"
#include "gguf/file.h"
#include "model/weights.h"
#include "request/relevance_head.h"

namespace kvasir {

// The error says why this model cannot rank. `loading` are the options of Weights::Load.
StatusOr<RelevanceHead> LoadRelevanceHead(const GgufFile& file, const ModelConfig& config,
                                          const Weights& weights, const WeightsLoadOptions& loading,
                                          const VectorSettings& settings);

// The error says why this model cannot answer typed questions.
StatusOr<DecisionHead> LoadDecisionHead(const GgufFile& file, const ModelConfig& config,
                                        const Weights& weights, const Tokenizer& tokenizer);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_LOAD_HEADS_H_
