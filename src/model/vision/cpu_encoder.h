// CpuImageEncoder: the ImageEncoder that computes with the kernels, on a team of workers.
//
// A job goes through phases: the stem; for each layer its keys and values, and then all the rest of
// it; the projector. Within a phase patches do not depend on each other, so it can be cut anywhere.
// Between pieces the job keeps x in float32, and the keys and values of one layer in f16.
#ifndef KVASIR_MODEL_VISION_CPU_ENCODER_H_
#define KVASIR_MODEL_VISION_CPU_ENCODER_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <vector>

#include "base/status.h"
#include "base/worker_team.h"
#include "model/encoder/encoder_weights.h"
#include "model/vision/encoder_config.h"
#include "model/vision/image_encoder.h"

namespace kvasir {

class CpuImageEncoder final : public ImageEncoder {
 public:
  // `line_break` is the text model's embedding of ImageSettings::line_break, if there is one.
  // `team` must outlive the encoder. kInvalidArgument if the weights compute NaN or infinity.
  static StatusOr<std::unique_ptr<CpuImageEncoder>> Create(EncoderConfig config,
                                                           EncoderWeights weights,
                                                           std::vector<float> line_break,
                                                           WorkerTeam& team);

  // The working memory of the largest job.
  static size_t MaxJobBytes(const EncoderConfig& config, EncoderType type, uint32_t workers);

  // The settings for prompts, with their digest. `text` says how the text model treats the rows.
  ImageSettings SettingsFor(const ImageInput& text) const;

  uint32_t row_floats() const override { return config_.row_floats(); }
  uint64_t Macs(const UnitShape& shape) const override;
  StatusOr<std::unique_ptr<ImageJob>> Start(const UnitShape& shape, std::span<const uint8_t> pixels,
                                            std::span<float> rows) override;

 private:
  CpuImageEncoder(EncoderConfig config, EncoderWeights weights, std::vector<float> line_break,
                  WorkerTeam& team);

  const EncoderConfig config_;
  const EncoderWeights weights_;
  const std::vector<float> line_break_;
  WorkerTeam& team_;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_VISION_CPU_ENCODER_H_
