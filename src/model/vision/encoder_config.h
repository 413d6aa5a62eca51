// EncoderConfig: what an encoder of images computes, as read from an mmproj file.
//
// There is one encoder, a vision transformer. A family is the lists of steps before, inside and after
// its layers. Patches are ordered so that the merge * merge patches of one row of the text model
// follow each other, line by line.
//
//   x = stem(patches)
//   in each layer:  n = attention_norm(x);  x += attention_out(Attention(query(n), key(n), value(n)))
//                   n = ffn_norm(x);        x += down(up(n) * gate(n))
//   rows = projector(x), followed by deepstack(x) of each layer that has such steps
//
// Invariant: every tensor that a step names is in the file with the right shape. Thread: immutable.
// Source: Dosovitskiy et al. 2020, arXiv:2010.11929; the families' code in Transformers.
#ifndef KVASIR_MODEL_VISION_ENCODER_CONFIG_H_
#define KVASIR_MODEL_VISION_ENCODER_CONFIG_H_

#include <array>
#include <cstdint>
#include <limits>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "kernels/rows/encoder_ops.h"
#include "model/config/model_config.h"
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

enum class EncoderOp : uint8_t {
  kLinear,         // x = clamp(weight * clamp(x) + bias)
  kLayerNorm,      // With weight and bias.
  kRmsNorm,        // Normalizes each `group` values. The weight may be absent.
  kActivation,     //
  kStandardize,    // x = (x - bias) * weight
  kGridPositions,  // Adds a square table, which is stretched over the patches.
  kAxisPositions,  // Adds a row of one table for the column, and of a second one for the line.
  // These make one row of merge * merge patches.
  kJoin,        // One patch after the other.
  kInterleave,  // One channel after the other.
  kSum,         // Times `number`.
};

struct EncoderStep {
  struct Bounds {
    float low = -std::numeric_limits<float>::infinity();
    float high = std::numeric_limits<float>::infinity();
    bool operator==(const Bounds&) const = default;
  };

  EncoderOp op = EncoderOp::kLinear;
  uint32_t in_width = 0;
  uint32_t width = 0;
  std::string weight;  // The names of tensors; empty if there is none.
  std::string bias;
  float number = 0;    // The epsilon of a norm.
  uint32_t group = 0;  // For tables of positions, their side or length.
  EncoderActivation activation = EncoderActivation::kGeluTanh;

  // For kLinear.
  std::string addend;       // A matrix that is added to `weight`.
  uint32_t first_row = 0;   // The step uses only `width` rows of its weight and bias.
  bool transposed = false;  // The tensor is [in_width][width].
  Bounds input;
  Bounds output;
};

// A range of EncoderConfig::steps.
struct EncoderSteps {
  uint32_t begin = 0;
  uint32_t end = 0;
  bool empty() const { return begin == end; }
};

struct EncoderLayer {
  EncoderSteps attention_norm, query, key, value, attention_out;
  EncoderSteps ffn_norm, up, gate, down;  // `gate` may be empty.
  EncoderSteps deepstack;                 // May be empty.
};

// How RoPE turns a head of 4n channels by the place of its patch. Each axis turns n pairs.
enum class EncoderRope : uint8_t {
  kNone,
  kHalves,       // Pairs are (i, i + 2n); the line comes first.
  kNeighbours,   // Pairs are (2i, 2i + 1); the line comes first. The axes have frequencies in turn.
  kHalfPerAxis,  // Pairs are (i, i + n) within each half; the column comes first.
};

struct EncoderConfig {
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

  std::vector<EncoderStep> steps;
  EncoderSteps stem;
  std::vector<EncoderLayer> layers;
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
