// TensorTable: gives the tensors of a folder the names, shapes and orders that they have in GGUF.
//
// Names on the folder's side lack prefixes such as "model.", "language_model." and "bert.". A rule for
// "a.b" also covers "a.b.weight" and "a.b.bias", and keeps that ending. A rule whose tensor is absent
// does nothing. After a family's rules, Finish applies the usual names to the tensors that no rule
// has used. Tensors that are no matrices (IsMatrix in quantize_plan.h) become float32.
//
// A tensor in FP8 comes with its scales applied. "a_blocks" together with "a_scales" is MXFP4.
// Thread: one.
#ifndef KVASIR_HUB_TENSOR_TABLE_H_
#define KVASIR_HUB_TENSOR_TABLE_H_

#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "hub/safetensors.h"
#include "hub/tensor_decoders.h"
#include "hub/tensor_view.h"

namespace kvasir {

using TensorChange = std::function<TensorView(const TensorView&)>;

// Changes that several families need.
// For q and k: Transformers turns the two halves of a head together, and GGUF's Llama neighbours.
TensorChange InterleavedPairs(uint64_t head_dim);
TensorChange HalfOfRows(uint64_t half);      // 0 or 1, of a matrix or of each expert's.
TensorView PlusOne(const TensorView& norm);  // For norms that multiply by 1 + w.

// The tensors of a folder's first MTP layer, named as if it were layer 0. Empty if it has none.
std::vector<Safetensor> MtpLayerOf(std::span<const Safetensor> tensors);

class TensorTable {
 public:
  // `tensors` must outlive the table and its views. Tensors for images and sound are skipped, and so
  // are the layers that follow the `layer_count` others, and the scales of activations.
  TensorTable(std::span<const Safetensor> tensors, uint32_t layer_count,
              const Fp8Settings& fp8 = {});

  // A tensor outside the layers.
  void Model(std::string_view from, std::string_view to, const TensorChange& change = {});
  // In one layer or in all: "layers.N.`from`" becomes "blk.N.`to`". A '#' in `from` stands for the
  // numbers of experts, whose tensors are stacked. A '*' stands for the numbers of shards, whose rows
  // are joined. Several rules may use the same tensor.
  void Layer(uint32_t layer, std::string_view from, std::string_view to,
             const TensorChange& change = {});
  void Layers(std::string_view from, std::string_view to, const TensorChange& change = {});
  // Fails if "layers.N.`name`" is absent. Only for tensors whose absence has a meaning in GGUF.
  void Require(uint32_t layer, std::string_view name);
  void RequireNothing() { is_partial_ = true; }  // For a table of only some of a model's tensors.
  // The values of a tensor of 64-bit integers, which does not become one in GGUF. Fails without it.
  std::vector<uint64_t> Longs(const std::string& name);
  // Marks what `name` stands for as used. nullopt if it is absent.
  std::optional<TensorView> Take(const std::string& name);
  // Leaves out the tensors whose names begin with `prefix`, unless a rule uses them.
  void Skip(std::string_view prefix);

  uint32_t layer_count() const { return layer_count_; }
  // The layers that the tensors have, without those for drafts. Their tensors show which these are;
  // if none do, the last `draft_count` layers are taken for them.
  uint64_t StoredLayerCount(uint32_t draft_count) const;

  // The views by their GGUF names. Fails if a rule did not fit, or if a tensor was neither used nor
  // skipped: the model would run without it and answer wrongly.
  StatusOr<std::map<std::string, TensorView>> Finish();
  uint32_t skipped_count() const { return skipped_count_; }  // After Finish.

 private:
  struct Source {
    const Safetensor* tensor = nullptr;
    bool is_used = false;
    bool is_skipped = false;
  };

  TensorView ViewOf(const std::string& name, const Safetensor& tensor);

  std::map<std::string, Source> sources_;
  std::map<std::string, TensorView> views_;
  uint32_t layer_count_;
  Fp8Settings fp8_;
  uint32_t skipped_count_ = 0;
  bool takes_unused_only_ = false;
  bool is_partial_ = false;
  Status status_;  // The first error.
};

}  // namespace kvasir

#endif  // KVASIR_HUB_TENSOR_TABLE_H_
