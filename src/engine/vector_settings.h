// VectorSettings: what a model file says about embeddings and reranking. A value.
#ifndef KVASIR_ENGINE_VECTOR_SETTINGS_H_
#define KVASIR_ENGINE_VECTOR_SETTINGS_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "gguf/file.h"
#include "model/vector_pool.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

inline constexpr std::string_view kNoHeadRefusal =
    "this model has no output matrix (lm_head), so it cannot predict text; "
    "`kvasir serve` offers it at /v1/embeddings or /v1/rerank";

struct VectorSettings {
  std::optional<Pooling> pooling;  // Set if the model is made for embeddings. Others use kLast.
  std::vector<TokenId> appended;   // They follow each text that is embedded.
  std::string prompt;              // It precedes each such text, or is a reranker's instruction.
  std::string problem;             // Not empty: the reason why the vectors would be wrong.
  bool has_head = true;            // Otherwise the model cannot generate.
  bool as_messages = false;        // Texts go through the chat template and get no appended tokens,
  bool with_header = false;        // but perhaps the header of an answer.

  std::map<std::string, std::string> prompts;  // By name. Each may replace `prompt`.
  bool pools_prompt = true;                    // Otherwise pooling begins behind the prompt.
  uint32_t dimensions = 0;                     // An embedding keeps so many numbers; 0: all.
  uint32_t max_tokens = UINT32_MAX;            // The folder's limit for one text.
  bool cuts_left = false;                      // A long text loses its beginning.
  bool parses_special = true;                  // The default of a request's parse_special.
  bool lowercases = false;                     // See TextModel::vector_tokenizer.
  bool normalizes = false;                     // Even an embedding's true length is 1.
  bool divides_by_root = false;  // Its true length is that of sum / sqrt(count), not of the mean.

  // The tokens whose logits mean "relevant" and "not relevant". The second or both may be missing.
  std::vector<TokenId> score_tokens;
  uint32_t relevant_label = 0;  // The row of a classifier with two rows that means "relevant".
  std::string rerank_template;  // With "{query}" and "{document}"; empty if there is none.
};

// Never fails, because a model with wrong settings for vectors can still generate: see `problem`.
VectorSettings ReadVectorSettings(const GgufFile& file, const Tokenizer& tokenizer);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_VECTOR_SETTINGS_H_
