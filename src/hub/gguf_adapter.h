// Reads a LoRA adapter in the GGUF form that llama.cpp's converter writes. Its factors already have
// the names and orders of the base's GGUF form. Thread: any.
#ifndef KVASIR_HUB_GGUF_ADAPTER_H_
#define KVASIR_HUB_GGUF_ADAPTER_H_

#include <string>

#include "base/status.h"
#include "gguf/file.h"
#include "model/adapter_source.h"

namespace kvasir {

// Fails unless the adapter is for the architecture of `base`, and each tensor is a factor.
StatusOr<AdapterSource> ReadGgufAdapter(const std::string& path, const GgufFile& base);

// False if the file cannot be read.
bool IsActivatedGgufAdapter(const std::string& path);

}  // namespace kvasir

#endif  // KVASIR_HUB_GGUF_ADAPTER_H_
