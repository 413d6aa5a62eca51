// Weights: a model's tensors, repacked once at load into the layouts that the kernels read.
//
// The repacked bytes lie in huge pages or in a mapped file, in the order in which a step reads them.
// Routed experts come last, so that they can stay on the disk while the rest is resident.
// `release` is called with each part of the file as soon as it has been repacked, so that the peak of
// resident memory stays near the size of one copy. Thread:
// immutable after Load.
#ifndef KVASIR_MODEL_WEIGHTS_H_
#define KVASIR_MODEL_WEIGHTS_H_

#include <array>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "base/huge_buffer.h"
#include "base/status.h"
#include "base/worker_team.h"
#include "gguf/file.h"
#include "kernels/matmul/matmul.h"
#include "model/config/model_config.h"
#include "model/config/model_digest.h"
#include "model/disk_table.h"
#include "model/layer_range.h"

namespace kvasir {

// A part's tensors by role (model/layers/statements.h); empty where it has none. Matrices may be
// pieces of a fused one: rows that begin at a panel's border.
struct PartWeights {
  std::array<PackedMatrix, kRoleCount> matrices;
  std::array<std::span<const float>, kRoleCount> vectors;
};

// The tensors that all LayerEmbedding parts share; empty if the model has no such parts.
struct LayerEmbeddingWeights {
  PackedMatrix table;       // [vocab, layers * width]
  PackedMatrix projection;  // [layers * width, d_model]
  std::span<const float> norm;
};

// A part of a model together with its weights: what a runner computes.
struct BoundPart {
  uint32_t layer;
  const Part& part;
  const PartWeights& weights;
  bool keeps_last = false;  // The last of the parts that keep something in the cache.

  const PackedMatrix& matrix(uint32_t role) const { return weights.matrices[role]; }
  std::span<const float> vector(uint32_t role) const { return weights.vectors[role]; }
};

// For experts that are paged in from a file. Any worker calls these with the bytes of a matrix.
struct ExpertPaging {
  // Starts to read them from the disk. With `in_bulk`, most of their neighbours are needed too.
  std::function<void(std::span<const std::byte>, bool in_bulk)> request;
  std::function<void(std::span<const std::byte>)> verify;  // Returns only if they are intact.
};

// The result of Weights::Repack for the same tensors and layout.
struct RepackedWeights {
  std::span<const std::byte> bytes;     // 64-byte aligned, as is `resident`.
  std::span<const std::byte> resident;  // The bytes before the experts, or a copy of them.
  Digest digest = {};
  std::optional<ExpertPaging> paging;
  std::shared_ptr<const void> owner;        // Keeps the other fields valid.
  std::function<void()> check_intact = {};  // As Weights::CheckIntact. May be empty.
};

// The panels of IQ1, IQ2 and IQ3: fast, or near their size in the file (CodeBook). Only the CPU reads
// compact ones.
enum class LowBits : uint8_t { kWide, kCompact };

struct WeightsLoadOptions {
  // Called first. If it gives weights, they are used in place, and the file's tensors are neither
  // hashed nor repacked. May be empty.
  std::function<StatusOr<std::optional<RepackedWeights>>(const ModelConfig&, WorkerTeam&)> repacked;
  // Called on any worker with parts of the file that it has read. They must stay readable. May be empty.
  std::function<void(std::span<const std::byte>)> release;
  // Called on any worker before it reads a part of a matrix, and once when all parts are read.
  // The matrix may be converted in between. May be empty.
  std::function<void(const GgufTensor&)> prepare;
  std::function<void(const GgufTensor&)> finish;
  std::function<Status()> check_source;  // Called last; its error fails the load. May be empty.
  DiskTable::Access table;               // Used for as long as the weights are.
  // The digest() of an earlier load of the same tensors. With it nothing is hashed, and the table
  // is not read. Otherwise `keep_digest`, which may be empty, gets the result of hashing.
  std::optional<Digest> known_digest;
  std::function<void(const Digest&)> keep_digest;
  // Called on the loading thread with the share of bytes done, in [0, 1]. May be empty.
  std::function<void(double)> progress;
  LowBits low_bits = LowBits::kWide;
  // Only these layers get memory. The digest still covers the whole file. REQUIRES: all layers, or
  // no `repacked`.
  LayerRange layers;
};

class Weights {
 public:
  // REQUIRES: `config` came from ReadModelConfig(file), which has checked names, shapes and types.
  // kResourceExhausted when the memory cannot be had.
  static StatusOr<Weights> Load(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                const WeightsLoadOptions& options);

  // Weights with all sizes, but empty vectors and matrices without bytes. Reads no tensor. REQUIRES: as Load.
  static Weights Outline(const GgufFile& file, const ModelConfig& config,
                         LowBits low_bits = LowBits::kWide, LayerRange layers = {});

  // Bytes that differ if two programs would repack these tensors differently. REQUIRES: as Load.
  static std::string DescribeLayout(const GgufFile& file, const ModelConfig& config,
                                    LowBits low_bits = LowBits::kWide);

  // Memory for a copy of bytes(), in which each panel will lie on the NUMA node of its readers.
  // REQUIRES: as Load; `bytes` is packed_bytes(), with or without expert_bytes().
  static StatusOr<HugeBuffer> Allocate(const GgufFile& file, const ModelConfig& config,
                                       WorkerTeam& team, size_t bytes, LowBits low_bits);

  // Produces bytes() a few megabytes at a time, in any order and without the padding, and returns
  // digest(). Any worker calls `sink`, whose first error ends the work. REQUIRES: as Load.
  using Sink = std::function<Status(uint64_t offset, std::span<const std::byte>)>;
  static StatusOr<Digest> Repack(const GgufFile& file, const ModelConfig& config, WorkerTeam& team,
                                 const WeightsLoadOptions& options, const Sink& sink);

  // Gives back the memory of everything but the token embedding, once a device has a copy. The other
  // weights must not be read afterwards.
  void KeepEmbeddingOnly();

  Weights(Weights&&) = default;
  Weights& operator=(Weights&&) = default;

  // All parts of layers(), in order. They refer to `config` and to this object. REQUIRES: the
  // weights were loaded for an equal configuration.
  std::vector<BoundPart> Bind(const ModelConfig& config) const;

  // The weights of a model with a layer for each of these parts. They refer to this object's memory.
  Weights Excerpt(std::span<const BoundPart> parts) const;

  // The other layers' matrices have shapes but no bytes, so that a runner chooses its forms of
  // arithmetic as for the whole model. The same holds for the embedding and the head, unless
  // layers().has_head().
  LayerRange layers() const { return layers_; }

  const PackedMatrix& token_embedding() const { return token_embedding_; }  // [vocab, d_model]
  const PackedMatrix& head() const { return head_; }  // token_embedding() itself when tied
  std::span<const float> output_norm() const { return output_norm_; }
  const LayerEmbeddingWeights& layer_embedding() const { return layer_embedding_; }
  const DiskTable& table() const { return table_; }
  size_t packed_bytes() const { return packed_bytes_; }
  size_t expert_bytes() const { return stored_expert_bytes_; }  // The last part of packed_bytes().
  const std::optional<ExpertPaging>& paging() const { return paging_; }
  // Without paging(), all matrices and vectors lie in this one buffer.
  std::span<const std::byte> bytes() const { return bytes_; }

  // Returns only if no mapped weight in use has changed. Runners call it around each step.
  void CheckIntact() const {
    if (check_intact_) check_intact_();
  }

  // Some matrix multiplies floats, or a rotation of them.
  bool has_float_matrices() const;
  // Some matrix other than the head multiplies this form.
  bool LayersMultiply(InputForm form) const;

  // Bytes that a decode step of `rows` rows reads: the matrices of the layers and the head. Experts
  // count as if each row chose them evenly at random.
  size_t step_bytes(uint32_t rows = 1) const;
  // Multiply-accumulates of a token in the head.
  uint64_t head_macs() const { return uint64_t{head_.rows} * head_.cols; }

  // The model's identity (model_digest.h), computed while the weights were repacked.
  const Digest& digest() const { return digest_; }

 private:
  friend class WeightsLoader;
  Weights() = default;

  std::span<const std::byte> bytes_;  // They belong to buffer_ or to owner_.
  size_t packed_bytes_ = 0;
  std::optional<ExpertPaging> paging_;
  std::function<void()> check_intact_;
  HugeBuffer buffer_;
  std::shared_ptr<const void> owner_;
  LayerRange layers_;
  std::vector<PartWeights> parts_;  // The parts of all layers.
  PackedMatrix token_embedding_;
  LayerEmbeddingWeights layer_embedding_;
  DiskTable table_;
  PackedMatrix head_;
  std::span<const float> output_norm_;
  size_t stored_expert_bytes_ = 0;
  // These two count a repeated layer each time.
  size_t step_bytes_ = 0;                  // With all experts.
  std::map<double, size_t> expert_bytes_;  // By the share of them that one row reads.
  Digest digest_{};
};

}  // namespace kvasir

#endif  // KVASIR_MODEL_WEIGHTS_H_
