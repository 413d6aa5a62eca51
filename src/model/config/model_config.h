// ModelConfig: everything that the forward pass must know about a model, as plain data.
//
// A file for each family (llama.cc, gemma3.cc, ...) turns metadata into a list of layers, so that
// the forward pass does not know the family's name:
//
//   x = [norm](embedding[token]) * embedding_scale
//   each part of each layer adds to x (model/layers/part.h)
//   logits = [cap]((logit_scale * norm(x)) Whead)
//
// Every norm is an RMS norm with norm_eps. A cap turns a value s into cap * tanh(s / cap).
// A value; no pointers into the file. Thread: immutable after reading.
#ifndef KVASIR_MODEL_CONFIG_MODEL_CONFIG_H_
#define KVASIR_MODEL_CONFIG_MODEL_CONFIG_H_

#include <algorithm>
#include <cstdint>
#include <functional>
#include <optional>
#include <string>
#include <string_view>
#include <type_traits>
#include <variant>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "kv/layout.h"
#include "model/layers/part.h"

namespace kvasir {

inline constexpr std::string_view kEmbeddingTensor = "token_embd.weight";
inline constexpr std::string_view kOutputNormTensor = "output_norm.weight";
inline constexpr std::string_view kOwnHeadTensor = "output.weight";

// How a model treats the rows of images (BatchImage). Text without images is computed as without it.
struct ImageInput {
  // The layers in which a row sees to the end of its image.
  enum class Bidirectional : uint8_t { kNone, kWindowLayers, kAllLayers };

  Bidirectional bidirectional = Bidirectional::kNone;
  // M-RoPE: pairs of channels take the angles of time, line and column in turn, until so many have
  // those of the line and of the column. The others take the time's. 0: positions are indexes.
  uint32_t line_pairs = 0;
  uint32_t column_pairs = 0;
  uint32_t padding_token = 0;  // What embeddings by layer look up for an image's row.

  // A step must not end inside an image.
  bool whole_images() const { return bidirectional != Bidirectional::kNone; }
  bool SeesWhole(uint32_t layer_window) const {
    return bidirectional == Bidirectional::kAllLayers || (whole_images() && layer_window != 0);
  }
  bool has_grid() const { return line_pairs != 0 || column_pairs != 0; }
};

struct ModelConfig {
  std::string architecture;     // "llama", "gemma3", ...
  std::string name;             // general.name, for people; may be empty.
  uint32_t d_model = 0;         // The width of x; a multiple of 32.
  uint32_t context_length = 0;  // Tokens the model was trained for.
  uint32_t vocab_size = 0;      // Rows of the embedding; token ids are below it.
  float norm_eps = 0.0f;
  bool tied_head = false;       // The head is the embedding.
  bool embedding_norm = false;  // Embeddings are normalized, without weights.
  double embedding_scale = 1.0;
  double logit_scale = 1.0;
  double logit_cap = 0.0;  // 0: none.
  std::vector<Layer> layers;
  uint32_t draft_layer_count = 0;  // The file has so many more layers, which are skipped.
  std::string_view output_norm = kOutputNormTensor;  // A constant: the last norm's, or empty.
  ImageInput images;
  uint32_t padding_rows = 0;  // Rows of the file's embedding and head beyond vocab_size.

  uint32_t layer_count() const { return static_cast<uint32_t>(layers.size()); }
  std::string_view head_tensor() const { return tied_head ? kEmbeddingTensor : kOwnHeadTensor; }

  // The largest `size` (a member, or a function) of all operations of a kind; 0 if there is none.
  template <typename Kind, typename Size>
  auto Largest(Size size) const {
    std::decay_t<std::invoke_result_t<Size, const Kind&>> largest = 0;
    for (const Layer& layer : layers) {
      for (const Part& part : layer.parts) {
        const Kind* kind = std::get_if<Kind>(&part.operation);
        if (kind != nullptr) largest = std::max(largest, std::invoke(size, *kind));
      }
    }
    return largest;
  }
};

// Upper limits; a file with larger numbers counts as damaged.
inline constexpr uint32_t kMaxLayers = 1024;
inline constexpr uint32_t kMaxContext = 1u << 24;
inline constexpr uint32_t kMaxVocab = 1u << 22;

// The configuration of a whole model: metadata read by its architecture's rules, checked for
// plausibility, and every tensor that the forward pass needs found with the right shape and a
// usable type (vectors float32). Tensors beyond those are allowed. kUnimplemented for architectures
// and variants of them that this build does not compute; kInvalidArgument for anything
// inconsistent. A vocabulary-only file fails here, and only here.
//
// `context_tokens`: the longest sequence that will be computed, 0 for the file's own context. It
// only matters for models with one set of RoPE divisors for short contexts and one for long ones
// (Phi-3). If it is at most the short context, the config is that of a model with the short
// context.
StatusOr<ModelConfig> ReadModelConfig(const GgufFile& file, uint32_t context_tokens = 0);

// The checks of ReadModelConfig, for a configuration that was put together in another way.
Status CheckModelConfig(const GgufFile& file, const ModelConfig& config);

// Tensors in the file that the forward pass does not read, in file order.
std::vector<std::string_view> UnusedTensors(const GgufFile& file, const ModelConfig& config);

// [layers] What each layer keeps in the cache.
std::vector<std::optional<KeptKv>> KeptKvOf(const ModelConfig& config);

// The sizes of what all recurrent parts keep together.
StateLayout StateLayoutOf(const ModelConfig& config);

// Whether every part of the model adds_plainly().
bool AllPartsAddPlainly(const ModelConfig& config);

}  // namespace kvasir

#endif  // KVASIR_MODEL_CONFIG_MODEL_CONFIG_H_
