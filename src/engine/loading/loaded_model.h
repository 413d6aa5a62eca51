// LoadedModel: everything that computing with one model file needs, built in the right order:
// configuration, text, workers, repacked weights, KV memory, runner and KV cache.
//
// It owns the parts and hands them out; an Engine decides what to compute. The file's bytes must
// stay mapped as long as it lives: names and templates are views into them.
// Thread: one thread uses the runner and the cache; the rest is immutable.
#ifndef KVASIR_ENGINE_LOADING_LOADED_MODEL_H_
#define KVASIR_ENGINE_LOADING_LOADED_MODEL_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <span>
#include <string>

#include "base/status.h"
#include "base/worker_team.h"
#include "engine/draft/draft_model.h"
#include "engine/loading/text_model.h"
#include "engine/scheduler/step_cost.h"
#include "gguf/file.h"
#include "gpu/device.h"
#include "kv/kv_cache.h"
#include "kv/sizing.h"
#include "model/config/model_config.h"
#include "model/cpu/runner.h"
#include "model/gpu/weights.h"
#include "model/vision/image_encoder.h"
#include "model/weights.h"
#include "request/relevance_head.h"

namespace kvasir {

class DraftHead;
class DraftHeadFile;
struct EncoderOptions;

struct LoadedModelOptions {
  int thread_count = 1;
  std::shared_ptr<WorkerTeam> team;     // Another model's workers; null: thread_count new ones.
  std::optional<gpu::DeviceKind> gpu;   // Compute there instead of on the CPU.
  std::shared_ptr<gpu::Device> device;  // That GPU, if it is open already.
  uint32_t block_tokens = 16;
  KvStrategy kv_strategy = KvStrategy::kPaged;

  // Longest sequence; 0: the model's own context, or less where the KV memory holds less.
  uint32_t context_tokens = 0;
  // For error messages: what the user can change if there is no room for context_tokens. Empty:
  // --ctx.
  std::string context_advice;
  // KV memory, a hard limit; 0: what `max_sequences` of the longest sequences need, at most
  // kv_bytes_cap.
  uint64_t kv_bytes = 0;
  uint64_t kv_bytes_cap = UINT64_MAX;
  std::optional<uint64_t> host_bytes;  // What an integrated GPU may take of the machine's memory.
  // Sharing the KV memory among groups takes its size in addresses for each of them.
  bool limited_addresses = false;
  KvTypes kv_types;
  KvEvict kv_evict = KvCache::Options().evict;
  uint32_t max_sequences = 1;
  uint32_t held_prefixes = 0;  // Further sequences, which compute nothing but keep their KV.
  StepLimits limits;
  // The runner also takes steps of so many rows, but the KV memory is sized for those of `limits`.
  uint32_t long_step_rows = 0;
  uint32_t scoring_rows = 0;  // The runner has so many more rows of logits than `limits`.
  // A draft model, for the memory plan. Its KV is not a part of `kv_bytes`.
  std::shared_ptr<const ModelConfig> draft;
  std::shared_ptr<const Weights> draft_outline;
  // In place of that, a draft head. Its blocks are a part of `kv_bytes`, or else come on top of the
  // model's.
  std::shared_ptr<const DraftHeadFile> head;
  bool checks_kernels = true;  // Those of a real GPU, against the CPU's bits.
  bool probes_weights = true;  // With one token, whose logits must be finite.

  WeightsLoadOptions loading;
  // Makes the runner if `loading` has only the first layers, and stages have the others.
  std::function<StatusOr<std::unique_ptr<ModelRunner>>(const ModelConfig&, const Weights&,
                                                       const KvCache::Options&, const StepLimits&)>
      make_staged_runner;
};

class LoadedModel {
 public:
  // kInvalidArgument or
  // kUnimplemented if the file cannot be used (also if it computes NaN or infinity), or if the
  // context asked for exceeds the model's or the KV memory; kResourceExhausted if the machine
  // lacks memory.
  static StatusOr<std::unique_ptr<LoadedModel>> Load(GgufFile gguf,
                                                     const LoadedModelOptions& options);
  static StatusOr<std::unique_ptr<LoadedModel>> Load(std::span<const std::byte> file,
                                                     const LoadedModelOptions& options) {
    KV_ASSIGN_OR_RETURN(GgufFile gguf, GgufFile::Parse(file));
    return Load(std::move(gguf), options);
  }
  ~LoadedModel();

  // Loads the draft model, which computes on this model's workers or GPU. Fails as Load does.
  // REQUIRES: CheckDraftContext has passed.
  Status LoadDraft(GgufFile gguf, const WeightsLoadOptions& loading);
  const WindowSizes* draft_windows() const {
    return windows_.get();
  }  // Null without a draft model.
  // Loads options.head of Load. After an error the model works as before. It is one if the head
  // would have shortened the context. REQUIRES: the cache was not used yet.
  Status LoadHead(const DraftHeadFile& file, const WeightsLoadOptions& loading);
  DraftHead* head() const { return head_.get(); }  // Null: there is none.
  std::optional<DraftParts> DraftForEngine() const;

  // Gives the model an encoder, and text() its settings. After an error the model works as before,
  // without images. REQUIRES: no other thread uses the model yet.
  Status LoadEncoder(const GgufFile& mmproj, const EncoderOptions& options);
  ImageEncoder* image_encoder() const { return image_encoder_.get(); }  // Null: it cannot see.

  // Repacks an adapter. Prompts name it by the number of those before it. Fails as
  // AdapterWeights::Load does. REQUIRES: the CPU computes, and nothing runs yet.
  Status LoadAdapter(const AdapterSource& source);
  std::span<const AdapterWeights> adapters() const { return adapters_; }

  const ModelConfig& config() const { return config_; }
  const GgufFile& file() const { return file_; }
  const TextModel& text() const { return *text_; }
  const Weights& weights() const { return *weights_; }
  // The error says why the model cannot rank documents.
  const StatusOr<RelevanceHead>& relevance() const { return relevance_; }
  const StatusOr<DecisionHead>& decisions() const { return decisions_; }
  WorkerTeam& team() { return *team_; }
  ModelRunner& runner();  // With a draft head, that is head().
  // The model's own runner, if it computes on the CPU; otherwise null.
  CpuModelRunner* cpu_runner() { return dynamic_cast<CpuModelRunner*>(runner_.get()); }
  // Another runner for the same weights, with KV memory of its own: `block_counts` by KV group, for sequences
  // whose ids are below `max_sequences`, and `states`, where 0 means one for each sequence. The model must outlive it.
  StatusOr<std::unique_ptr<ModelRunner>> MakeRunner(const KvLayout& layout,
                                                    std::span<const uint32_t> block_counts,
                                                    uint32_t max_sequences,
                                                    const StepLimits& limits,
                                                    StateCounts states = {});
  gpu::Device* gpu() const { return gpu_.get(); }  // Null: the CPU computes.
  KvCache& kv() { return *kv_; }
  // What computing with the model costs, for an engine.
  StepCost::Options cost() const;
  uint32_t context_tokens() const { return kv_->max_sequence_tokens(); }
  uint32_t step_rows() const { return step_rows_; }  // The KV memory is sized for such steps.
  // True if only the KV memory keeps sequences from being as long as model and options allow.
  bool memory_limits_context() const { return memory_limits_context_; }
  // All of the KV memory: blocks, states, and the newest keys and inputs of sequences.
  uint64_t kv_bytes() const { return kv_bytes_; }
  // Advice to a user whose sequence of `tokens` does not fit, as the end of a message:
  // "give --ctx 300 (the model's context is 8192)", or why nothing helps.
  // REQUIRES: tokens > context_tokens().
  std::string AdviceFor(uint64_t tokens) const;

  // The name of the empty prefix for a tenant; tenants with different salts never share KV.
  BlockHash Root(const std::string& tenant_salt) const;

 private:
  explicit LoadedModel(GgufFile file);
  // Gives the GPU the weights, checks its kernels, and frees the host's copy.
  Status MoveWeightsToGpu(const LoadedModelOptions& options);
  // Allocates the KV memory; creates the runner and the cache.
  Status CreateRunner(const LoadedModelOptions& options);
  // Computes one token and fails if a logit is not finite. No size or checksum shows such damage,
  // and the server would answer with garbage.
  Status RefuseWeightsOfNaN();

  GgufFile file_;
  ModelConfig config_;
  std::unique_ptr<TextModel> text_;
  std::shared_ptr<WorkerTeam> team_;
  std::unique_ptr<Weights> weights_;
  std::vector<AdapterWeights> adapters_;
  StatusOr<RelevanceHead> relevance_;
  StatusOr<DecisionHead> decisions_;
  std::shared_ptr<gpu::Device> gpu_;
  GpuWeights gpu_weights_;
  std::unique_ptr<ModelRunner> runner_;  // Refers to weights_, team_ and gpu_.
  std::unique_ptr<KvCache> kv_;
  bool memory_limits_context_ = false;
  uint32_t step_rows_ = 0;
  uint64_t kv_bytes_ = 0;
  uint64_t newest_keys_bytes_ = 0;  // Part of kv_bytes_: not in blocks.
  std::unique_ptr<LoadedModel> draft_;
  std::unique_ptr<const WindowSizes> windows_;
  std::unique_ptr<ModelRunner> window_runner_;   // Refers to draft_.
  Status head_room_;                             // Why the KV memory has no room for the head.
  uint32_t sequence_ids_ = 0;                    // Ids of sequences are below it.
  std::unique_ptr<DraftHead> head_;              // Refers to runner_.
  std::unique_ptr<ImageEncoder> image_encoder_;  // Refers to team_.
};

// The arithmetic of one row in these layers.
StepCost::Options CostOfLayers(const ModelConfig& config, LayerRange layers = {});

// LoadedModel::Root, for a model that is not loaded.
BlockHash KvRootOf(const Digest& digest, const ModelConfig& config, const KvLayout& layout,
                   const std::string& tenant_salt);

}  // namespace kvasir

#endif  // KVASIR_ENGINE_LOADING_LOADED_MODEL_H_
