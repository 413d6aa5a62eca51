// A layer is a list of parts. Each part reads the residual stream x and adds to it:
//
//   x = [sum_scale] * (x + scale * [post_norm](operation([norm](x))))
//
// Each kind of operation is one unit of this folder, which states these things once:
//
//   kKind, kTensorNames  its name, and the names of its tensors by role
//   Check                which settings make sense and suit the kernels
//   ListTensors          the tensors that it reads, with their shapes
//   Kept                 what it keeps in the cache
//   State                what it keeps beside or in place of KV; only some kinds have this
//   Cost                 its arithmetic for one token
//   Settings             all that changes its results
//   Describe             its words in `kvasir inspect`
//
// Checks of files, repacking, quantizing, the KV layout, the costs of steps and `kvasir inspect`
// follow from them. The settings enter the names of KV blocks. So list a setting that is added
// later only where it differs from its default: models without it then keep their names.
// Values, without pointers into a file.
#ifndef KVASIR_MODEL_LAYERS_PART_H_
#define KVASIR_MODEL_LAYERS_PART_H_

#include <cstdint>
#include <optional>
#include <string_view>
#include <type_traits>
#include <utility>
#include <variant>
#include <vector>

#include "base/status.h"
#include "kv/layout.h"
#include "model/layers/attention.h"
#include "model/layers/delta_rule.h"
#include "model/layers/depth_mixer.h"
#include "model/layers/experts.h"
#include "model/layers/feed_forward.h"
#include "model/layers/key_index.h"
#include "model/layers/layer_embedding.h"
#include "model/layers/mamba2.h"
#include "model/layers/ngram_table.h"
#include "model/layers/short_convolution.h"
#include "model/layers/statements.h"
#include "model/layers/stream_mixer.h"

namespace kvasir {

using Operation = std::variant<Attention, FeedForward, Experts, LayerEmbedding, DeltaRule, Mamba2,
                               ShortConvolution, StreamMixer, KeyIndex, NgramTable, DepthMixer>;

// A kind whose state begins with a convolution. Its weights have the role kConvolution.
template <typename Kind>
concept Recurrent = requires(const Kind& kind) {
  kind.State();
  Kind::kConvolution;
};

// A kind that works on the residual streams of a mixer, and not on x.
template <typename Kind>
concept ReadsStreams = std::is_same_v<Kind, StreamMixer> || std::is_same_v<Kind, NgramTable> ||
    std::is_same_v<Kind, DepthMixer>;

struct Part {
  std::string_view norm;  // A constant: the RMS norm's tensor after "blk.<layer>."; empty: none.
  Operation operation;
  std::string_view post_norm = {};  // Likewise.
  double scale = 1.0;
  std::string_view sum_scale = {};  // Likewise, a tensor with one number.
  float post_norm_eps = 0.0f;       // 0: that of the model.
  // The layer in its tensors' names, if the model repeats layers.
  std::optional<uint32_t> tensor_layer = {};

  // Whether the operation's result joins the residual stream unchanged.
  bool adds_plainly() const { return post_norm.empty() && scale == 1.0 && sum_scale.empty(); }

  // The operation's statements, with the norms and the scale included.
  std::string_view kind() const;
  Status Check(uint32_t context_length) const;
  std::vector<TensorUse> Tensors(uint32_t layer, uint32_t d_model) const;
  std::optional<KeptKv> Kept() const;
  std::optional<StateShape> State() const;
  bool keeps_something() const { return Kept().has_value() || State().has_value(); }
  PartCost Cost(uint32_t d_model) const;
  std::vector<ModelSetting> Settings() const;
  std::vector<Phrase> Describe() const;
};

struct Layer {
  std::vector<Part> parts;  // At most one of them keeps KV.

  std::optional<KeptKv> Kept() const;

  // The first operation of a kind, or null.
  template <typename Kind>
  const Kind* Find() const {
    for (const Part& part : parts) {
      if (const Kind* found = std::get_if<Kind>(&part.operation)) return found;
    }
    return nullptr;
  }
  template <typename Kind>
  Kind* Find() {
    return const_cast<Kind*>(std::as_const(*this).template Find<Kind>());
  }
};

// Whether some kind calls the tensor of this name (after "blk.<layer>.") sensitive.
bool IsSensitiveTensor(std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_MODEL_LAYERS_PART_H_
