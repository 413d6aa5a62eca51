// EncoderProgram: what an encoder of images or of text computes, as lists of steps over rows.
//
//   x = stem(input)
//   in each layer:  n = attention_norm(x);  a = Attention(query(n), key(n), value(n))
//                   x = attention_sum(x + attention_out(a))
//                   n = ffn_norm(x);        x = ffn_sum(x + down(up(n) * gate(n)))
//
// Invariant: every tensor that a step names is in the file with the right shape. Thread: immutable.
#ifndef KVASIR_MODEL_ENCODER_PROGRAM_H_
#define KVASIR_MODEL_ENCODER_PROGRAM_H_

#include <cstdint>
#include <limits>
#include <string>
#include <vector>

#include "kernels/rows/encoder_ops.h"

namespace kvasir {

enum class EncoderOp : uint8_t {
  kLinear,         // x = clamp(weight * clamp(x) + bias)
  kLayerNorm,      // The bias may be absent.
  kRmsNorm,        // Normalizes each `group` values. The weight may be absent.
  kActivation,     //
  kStandardize,    // x = (x - bias) * weight
  kGridPositions,  // Adds a square table, which is stretched over the patches.
  kAxisPositions,  // Adds a row of one table for the column, and of a second one for the line.
  // These make one row of merge * merge patches.
  kJoin,        // One patch after the other.
  kInterleave,  // One channel after the other.
  kSum,         // Times `number`.
  kTable,       // Only holds `group` rows of floats, which a text encoder looks up.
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
  std::string addend;         // A matrix that is added to `weight`.
  uint32_t first_row = 0;     // The step uses only `width` rows of its weight and bias.
  bool transposed = false;    // The tensor is [in_width][width].
  bool shares_input = false;  // It directly follows another product of the same rows.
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
  EncoderSteps ffn_norm, up, gate, down;  // Without `gate`, `down` directly follows `up`.
  EncoderSteps attention_sum, ffn_sum;    // Only norms.
  EncoderSteps deepstack;                 // Only for images.
  bool is_windowed = false;               // Only for text.
};

struct EncoderProgram {
  std::vector<EncoderStep> steps;
  EncoderSteps stem;
  std::vector<EncoderLayer> layers;
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_ENCODER_PROGRAM_H_
