// EncoderWeights: the tensors of an encoder's steps, in the forms that the kernels read.
//
// Rows of matrices are filled up with zeros to a multiple of 32, or 64 in R8. Nothing refers to the file afterwards.
// Thread: immutable after Load.
#ifndef KVASIR_MODEL_ENCODER_ENCODER_WEIGHTS_H_
#define KVASIR_MODEL_ENCODER_ENCODER_WEIGHTS_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "gguf/file.h"
#include "kernels/matmul/matmul.h"
#include "model/encoder/program.h"
#include "model/weights.h"

namespace kvasir {

// The arithmetic of an encoder's layers. Its stem and its projector stay as the file has them.
enum class EncoderType : uint8_t {
  kOriginal,
  kQ8_0,  // For the matrices that are not yet quantized.
  kR8,    // For all matrices, with r8 attention. Only for images.
};

struct EncoderOptions {
  uint32_t max_rows = 0;  // As in ReadEncoderConfig.
  EncoderType type = EncoderType::kOriginal;
  WeightsLoadOptions loading;  // Only `prepare`, `finish` and `release` are used.
};

constexpr uint32_t PaddedWidth(uint32_t width) {
  return (width + kActivationBlock - 1) / kActivationBlock * kActivationBlock;
}

class EncoderWeights {
 public:
  struct Step {
    PackedMatrix matrix;      // Of a linear step.
    std::span<float> weight;  // Of any other.
    std::span<float> bias;
  };

  // kResourceExhausted if the memory cannot be had. REQUIRES: `config` was read from `file`.
  static StatusOr<EncoderWeights> Load(const GgufFile& file, const EncoderProgram& config,
                                       const EncoderOptions& options, WorkerTeam& team);

  // Bytes of the buffer that Load would allocate.
  static size_t PackedBytes(const GgufFile& file, const EncoderProgram& config, EncoderType type);

  EncoderType type() const { return type_; }
  const Step& step(uint32_t index) const { return steps_[index]; }  // As EncoderProgram::steps.

  // Covers the values that are computed with, and what each step does with them.
  const Digest& digest() const { return digest_; }

 private:
  EncoderWeights() = default;

  EncoderType type_ = EncoderType::kOriginal;
  HugeBuffer buffer_;
  std::vector<Step> steps_;
  Digest digest_{};
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_ENCODER_ENCODER_WEIGHTS_H_
