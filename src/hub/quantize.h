// Writes a model as a GGUF file with its matrices in another format.
//
// The model passes through memory in slices of a few megabytes. The bytes depend only on the source's
// content and the type: not on the machine, the number of threads, or the source's path or shards.
// Thread: one caller, whose team does the encoding.
#ifndef KVASIR_HUB_QUANTIZE_H_
#define KVASIR_HUB_QUANTIZE_H_

#include <array>
#include <cmath>
#include <cstdint>
#include <functional>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"
#include "gguf/output.h"
#include "hub/model_source.h"
#include "io/whole_file.h"
#include "model/config/quantize_plan.h"

namespace kvasir {

// Is told the share of the output that is done, in [0, 1]. Returning false gives kCancelled.
using QuantizeProgress = std::function<bool(double)>;

// What has been written in one format, and its difference from the input.
struct QuantizeTally {
  uint64_t tensors = 0;
  uint64_t bytes = 0;
  double squares = 0;  // Sum of the values' squares.
  double errors = 0;   // Sum of squared errors.

  double relative_error() const { return squares > 0 ? std::sqrt(errors / squares) : 0.0; }
};
using QuantizeTallies = std::array<QuantizeTally, kWeightFormatCount>;

// Whether the tallies' errors are valid. Measuring them takes longer than encoding 8-bit types.
enum class QuantizeError : uint8_t { kMeasure, kSkip };

// PlanQuantization. A folder must also be a model that Kvasir can run: otherwise the file could be wrong.
// Its tensors in MXFP4 stay so, unless `allow_requantize` is set.
StatusOr<std::vector<PlannedTensor>> PlanQuantization(const ModelSource& source,
                                                      const QuantizeType& type,
                                                      bool allow_requantize);

// Writes all of `target` and commits it. `layout` is LayOutGguf's for `plan`.
StatusOr<QuantizeTallies> WriteQuantized(const ModelSource& source,
                                         std::span<const PlannedTensor> plan,
                                         const GgufOutput& layout, WholeFile& target,
                                         int thread_count, QuantizeError error,
                                         const QuantizeProgress& go_on);

// All steps for the GGUF file or folder at `source`. `out` appears or is replaced only when it is complete.
Status QuantizeModel(const std::string& source, const QuantizeType& type, const std::string& out,
                     int thread_count, const QuantizeProgress& go_on);

// Whether a GGUF file has R8 weights already. An error if it cannot be converted to R8, because it is
// no model that runs, or because its type is smaller and would only grow.
StatusOr<bool> IsFileInR8(const std::string& source);
// As QuantizeModel, but also converts Q8_0. REQUIRES: IsFileInR8 has given false.
Status ConvertFileToR8(const std::string& source, const std::string& out, int thread_count,
                       const QuantizeProgress& go_on);

// Writes an MTP head as a file of its own. In the model's file it would change the digest, and so the
// names of all blocks. A quantized `type` gives Q8_0, as loading does. kAlreadyExists: `out` is a file
// that this function has not written.
Status QuantizeHead(const ModelSource& head, const ModelSource& model, const QuantizeType& type,
                    const std::string& out, int thread_count, const QuantizeProgress& go_on);

}  // namespace kvasir

#endif  // KVASIR_HUB_QUANTIZE_H_
