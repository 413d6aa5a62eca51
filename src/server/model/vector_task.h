// What a model file is made for, if that is not to generate text. Thread: pure functions.
#ifndef KVASIR_SERVER_MODEL_VECTOR_TASK_H_
#define KVASIR_SERVER_MODEL_VECTOR_TASK_H_

#include <string_view>

#include "gguf/file.h"

namespace kvasir {

// "embed" or "rerank" if the file is made for that; otherwise empty.
std::string_view VectorTaskOf(const GgufFile& file);

// Whether the file is an encoder, or a decoder that is made to embed or to rank.
bool IsMadeForVectors(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_VECTOR_TASK_H_
