// PlanQuantization: which tensor of a model is written in which format.
//
// A type is one format for all matrices, or a mix. The mix Q4_K_M stores the most sensitive matrices
// in Q6_K: the head and, in half of the layers, those that their kind of part calls sensitive.
// R8 is for the large matrices of layers; embeddings, the head and the others get Q8_0.
// Norms, biases, RoPE factors, routers and convolutions are copied. If the rows of a matrix are not a whole number of
// blocks, it gets a similar format: Q5_0 for Q4_K, Q8_0 for Q6_K and R8, and F16 if the rows are not a
// multiple of 32. Thread: pure functions.
#ifndef KVASIR_MODEL_CONFIG_QUANTIZE_PLAN_H_
#define KVASIR_MODEL_CONFIG_QUANTIZE_PLAN_H_

#include <cstdint>
#include <optional>
#include <span>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "gguf/output.h"

namespace kvasir {

struct QuantizeType {
  std::string_view name;  // As people write it: "Q8_0", "Q4_K_M".
  WeightFormat format = WeightFormat::kF16;
  bool is_mix = false;
  uint32_t file_type = 0;  // general.file_type's number.
};

// Larger ones first.
std::span<const QuantizeType> QuantizeTypes();
const QuantizeType* FindQuantizeType(std::string_view name);  // Case does not matter; or nullptr.

// Whether a tensor of this GGUF name may have any format. All others are float32.
bool IsMatrix(std::string_view name, uint64_t rows);
// N in "blk.N.part.weight"; nullopt for tensors of no layer.
std::optional<uint32_t> LayerOfTensor(std::string_view name);

// Every tensor of `file`, in its order. kInvalidArgument when a matrix that would change is not
// F32, F16 or BF16 and `allow_requantize` is not set, because quantizing a matrix twice adds up both errors.
StatusOr<std::vector<PlannedTensor>> PlanQuantization(const GgufFile& file,
                                                      const QuantizeType& type,
                                                      bool allow_requantize);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_QUANTIZE_PLAN_H_
