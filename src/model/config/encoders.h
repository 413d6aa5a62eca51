// Encoders such as BERT, which users try for embeddings, and what to tell them.
#ifndef KVASIR_MODEL_CONFIG_ENCODERS_H_
#define KVASIR_MODEL_CONFIG_ENCODERS_H_

#include <algorithm>
#include <string_view>

namespace kvasir {

inline constexpr std::string_view kEncoderRefusal =
    "is an encoder with bidirectional attention, and Kvasir computes only decoders; use one such "
    "as Qwen/Qwen3-Embedding-0.6B or Qwen/Qwen3-Reranker-0.6B";

// `name` is a folder's model_type or a GGUF file's architecture.
inline bool IsEncoder(std::string_view name) {
  constexpr std::string_view kOthers[] = {"electra",       "gemma-embedding", "gte",
                                          "llama_bidirec", "llama-embed",     "mpnet",
                                          "new",           "t5encoder",       "xlm"};
  return name.find("bert") != std::string_view::npos || std::ranges::count(kOthers, name) > 0;
}

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ENCODERS_H_
