// Recognizes text encoders by name, including the families that model/encoder does not support.
#ifndef KVASIR_MODEL_CONFIG_ENCODERS_H_
#define KVASIR_MODEL_CONFIG_ENCODERS_H_

#include <algorithm>
#include <string_view>

#include "gguf/file.h"

namespace kvasir {

inline constexpr std::string_view kEncoderRefusal =
    "is an encoder of an unsupported family; use one of BERT, DistilBERT, RoBERTa, XLM-R, MPNet, "
    "nomic-bert, ModernBERT or EmbeddingGemma 300M, or a decoder such as Qwen/Qwen3-Embedding-0.6B";

// `name` is a folder's model_type or a GGUF file's architecture.
inline bool IsEncoder(std::string_view name) {
  constexpr std::string_view kOthers[] = {"electra",       "gemma-embedding", "gte",
                                          "llama_bidirec", "llama-embed",     "mpnet",
                                          "new",           "t5encoder",       "xlm"};
  return name.find("bert") != std::string_view::npos || name.starts_with("embedding_gemma") ||
         std::ranges::count(kOthers, name) > 0;
}

// The status of ReadTextEncoderSettings or of ReadModelConfig, whichever applies.
Status CheckModel(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_ENCODERS_H_
