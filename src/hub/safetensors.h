// The readers of safetensors files and of the index that lists a model's shards.
//
// The bytes are input from outside. Invariant: the tensors lie inside the file, share no byte, and
// leave none out, as the format demands. No I/O. Thread: pure functions.
// Source: the format's description (github.com/huggingface/safetensors).
#ifndef KVASIR_HUB_SAFETENSORS_H_
#define KVASIR_HUB_SAFETENSORS_H_

#include <cstddef>
#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "kernels/weights/format.h"

namespace kvasir {

inline constexpr size_t kMaxSafetensorDims = 8;
inline constexpr size_t kMaxShards = 1024;
inline constexpr std::string_view kReadableFolderAdvice =
    "use a GGUF file of this model, or its folder in BF16, F16, F32, FP8 or MXFP4";

class TensorView;

struct Safetensor {
  std::string name;
  std::string type;                    // As the file spells it: "BF16", "I64".
  std::optional<WeightFormat> format;  // For F32, F16 and BF16.
  std::vector<uint64_t> shape;         // The last dimension is contiguous; each is below 2^31.
  std::span<const std::byte> bytes;    // In the file. Its size is checked for those, U8 and FP8.
  std::shared_ptr<const TensorView> adapted = {};  // If set, views show this instead (lora.h).
};

// The tensors in the order of their data. Errors begin with `name`.
StatusOr<std::vector<Safetensor>> ReadSafetensors(std::string_view name,
                                                  std::span<const std::byte> file);

// From model.safetensors.index.json: the file of each tensor. These are plain names of at most
// kMaxShards files; a name that could leave the folder is an error.
StatusOr<std::map<std::string, std::string>> ReadShardIndex(std::string_view json);

}  // namespace kvasir

#endif  // KVASIR_HUB_SAFETENSORS_H_
