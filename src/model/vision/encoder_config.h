// EncoderConfig: what an encoder of images computes, as read from an mmproj file.
//
// There is one encoder, a vision transformer. A family is the lists of steps before, inside and after
// its layers. Patches are ordered so that the merge * merge patches of one row of the text model
// follow each other, line by line.
//
//   rows = projector(x), followed by deepstack(x) of each layer that has such steps
//
// Thread: immutable.
// Source: Dosovitskiy et al. 2020, arXiv:2010.11929; the families' code in Transformers.
#ifndef KVASIR_MODEL_VISION_ENCODER_CONFIG_H_
#define KVASIR_MODEL_VISION_ENCODER_CONFIG_H_

#include <array>
#include <cstdint>
#include <string>
#include <string_view>

#include "base/status.h"
#include "gguf/file.h"
#include "model/config/model_config.h"
#include "model/encoder/program.h"
#include "model/vision/image_layout.h"

namespace kvasir {

inline constexpr uint32_t kDefaultImageRows = 2048;  // Enough for Full HD.
inline constexpr uint32_t kMaxImageRows = 16384;
inline constexpr uint32_t kMaxEncoderHeadDim = 128;

// Settings of a hub folder that mmproj files have no keys for.
inline constexpr std::string_view kMinImageRowsKey = "clip.vision.kvasir.min_rows";
inline constexpr std::string_view kMaxImageRowsKey = "clip.vision.kvasir.max_rows";
inline constexpr std::string_view kImageFilterKey = "clip.vision.kvasir.filter";  // A ResizeFilter.
inline constexpr std::string_view kEncoderRopeBaseKey = "clip.vision.kvasir.rope_base";

// How RoPE turns a head of 4n channels by the place of its patch. Each axis turns n pairs.
enum class EncoderRope : uint8_t {
  kNone,
  kHalves,       // Pairs are (i, i + 2n); the line comes first.
  kNeighbours,   // Pairs are (2i, 2i + 1); the line comes first. The axes have frequencies in turn.
  kHalfPerAxis,  // Pairs are (i, i + n) within each half; the column comes first.
};

struct EncoderConfig : EncoderProgram {
  std::string family;  // As the file calls it: "idefics3", "qwen3vl_merger", ...
  ImageSettings images;

  // A patch is [3][patch][patch] values: (byte / 255 - mean) / deviation.
  uint32_t patch = 0;
  uint32_t merge = 1;
  std::array<float, 3> mean = {};
  std::array<float, 3> deviation = {};

  uint32_t width = 0;  // The width of x; a multiple of 32.
  uint32_t head_count = 0;
  float attention_scale = 1;
  EncoderRope rope = EncoderRope::kNone;
  double rope_base = 0;
  uint32_t text_width = 0;

  EncoderSteps projector;

  uint32_t head_dim() const { return head_count == 0 ? 0 : width / head_count; }
  uint32_t patches_per_row() const { return merge * merge; }
  uint32_t row_floats() const;  // As in ImageEncoder.
};

// `max_rows` replaces the limit for one picture; with 0 it is the model's, but at most
// kDefaultImageRows. kUnimplemented for other families. kInvalidArgument if the file is damaged or
// does not belong to `text`. The digest of the settings is left empty.
StatusOr<EncoderConfig> ReadEncoderConfig(const GgufFile& mmproj, const ModelConfig& text,
                                          uint32_t max_rows = 0);

}  // namespace kvasir

#endif  // KVASIR_MODEL_VISION_ENCODER_CONFIG_H_
