// TextEncoderSettings: what a text encoder such as BERT accepts and computes. A value.
#ifndef KVASIR_MODEL_ENCODER_TEXT_SETTINGS_H_
#define KVASIR_MODEL_ENCODER_TEXT_SETTINGS_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "model/encoder/program.h"
#include "model/vector_pool.h"

namespace kvasir {

// The input is the sum of a token's rows in three tables. The result is head(the pooled rows of x).
struct TextProgram : EncoderProgram {
  EncoderSteps tokens, positions, segments;  // One step each. The last two may be empty.
  EncoderSteps distances;                    // MPNet's bias of scores: [32 buckets][head_count]
  EncoderSteps head;
  std::optional<Pooling> pooling;  // Set for the classifiers of Transformers.
  float token_scale = 1;
  uint32_t width = 0;
  uint32_t head_count = 0, kv_head_count = 0, head_dim = 0;
  uint32_t window_radius = 0;      // A windowed layer sees so many tokens on each side.
  std::vector<double> rope_bases;  // Empty without RoPE. A second one is for the windowed layers.
};

// A reranker is a classifier with one label.
enum class EncoderKind : uint8_t { kEmbedder, kReranker, kClassifier };

struct TextEncoderSettings {
  EncoderKind kind = EncoderKind::kEmbedder;
  uint32_t max_tokens = 0;  // The limit for one text or pair, with its special tokens.
  uint32_t vocab_size = 0;
  uint32_t result_width = 0;        // The dimensions of an embedding, or the number of labels.
  std::vector<std::string> labels;  // Empty for an embedder.
  bool is_multi_label = false;      // Logits become probabilities by sigmoid instead of softmax.
  TextProgram program;
};

// Whether the file's architecture is a supported family of text encoders.
bool IsTextEncoder(const GgufFile& file);

// Checks all keys and shapes, but reads no weights. kUnimplemented names what is not supported.
// REQUIRES: IsTextEncoder(file).
StatusOr<TextEncoderSettings> ReadTextEncoderSettings(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_MODEL_ENCODER_TEXT_SETTINGS_H_
