#include "engine/loading/loaded_model.h"

#include <algorithm>
#include <cmath>
#include <cstring>
#include <span>
#include <utility>
#include <vector>

#include "base/byte_size.h"
#include "base/check.h"
#include "engine/draft/window_source.h"
#include "engine/loading/gpu_room.h"
#include "engine/loading/kv_size.h"
#include "engine/loading/load_heads.h"
#include "kv/sizing.h"
#include "model/config/model_settings.h"
#include "model/draft/draft_head.h"
#include "model/gpu/kernel_check.h"
#include "model/gpu/runner.h"
#include "model/gpu/support.h"
#include "model/vision/cpu_encoder.h"

namespace kvasir {
namespace {

// Whether a short step of prompt rows unpacks any of the layers' matrices.
bool UnpacksWeights(const ModelConfig& config, const Weights& weights, const WorkerTeam& team) {
  // Workers share the panels of a whole phase, which has at least about d_model outputs.
  const uint32_t panels = config.d_model / kPanelRows;
  for (const BoundPart& part : weights.Bind(config)) {
    for (const PackedMatrix& matrix : part.weights.matrices) {
      if (matrix.rows == 0) continue;
      if (!SweepsPanels(matrix.format, panels, StepCost::kRateRows, team.worker_count()))
        return true;
    }
  }
  return false;
}

KvRope RopeOf(const ModelConfig& config, const KvGroup& group) {
  KvRope rope;
  if (const Attention* attention = config.layers[group.layers.front()].Find<Attention>()) {
    rope.base = attention->rope.base;
    rope.dimensions = attention->rope.dim;
    rope.neox = attention->rope.pairing == RopePairing::kHalves;
  }
  return rope;
}

StatusOr<TokenId> ImageTokenOf(const Tokenizer& tokenizer, const std::string& text) {
  const std::vector<TokenId> tokens =
      tokenizer.Encode(text, {.parse_special = true, .add_bos = false});
  if (tokens.size() == 1) return tokens[0];
  return InvalidArgument("this encoder needs the special token {}, which the model lacks", text);
}

}  // namespace

StepCost::Options CostOfLayers(const ModelConfig& config, LayerRange layers) {
  // Attention multiplies floats, a quarter as many at a time as the int8 values of the matrices.
  constexpr double kInt8PerFloat = 4.0;
  StepCost::Options cost;
  cost.linear_macs = cost.attention_macs = 0.0;
  for (uint32_t i = layers.begin; i < std::min(layers.end, config.layer_count()); ++i) {
    for (const Part& part : config.layers[i].parts) {
      const PartCost own = part.Cost(config.d_model);
      const double per_seen = kInt8PerFloat * static_cast<double>(own.macs_per_seen);
      cost.linear_macs += static_cast<double>(own.matrix_macs) + per_seen * own.max_seen_tokens;
      if (own.max_seen_tokens == 0) cost.attention_macs += per_seen;
      cost.expert_macs += static_cast<double>(own.expert_macs);
      cost.chosen_share = std::min(cost.chosen_share, own.chosen_share);
    }
  }
  return cost;
}

LoadedModel::LoadedModel(GgufFile file) : file_(std::move(file)) {}
LoadedModel::~LoadedModel() = default;

StatusOr<std::unique_ptr<LoadedModel>> LoadedModel::Load(GgufFile gguf,
                                                         const LoadedModelOptions& given) {
  LoadedModelOptions options = given;
  std::unique_ptr<LoadedModel> model(new LoadedModel(std::move(gguf)));
  KV_ASSIGN_OR_RETURN(model->config_, ReadModelConfig(model->file_, options.context_tokens));
  KV_ASSIGN_OR_RETURN(model->text_, TextModel::Load(model->file_));
  if (model->text_->tokenizer().vocab_size() > model->config_.vocab_size) {
    return InvalidArgument("the tokenizer has {} tokens, the embedding only {} rows",
                           model->text_->tokenizer().vocab_size(), model->config_.vocab_size);
  }
  // Check the options before loading the weights, which takes long.
  const KvLayout layout = KvLayoutFor(model->config_, options.block_tokens, options.kv_types);
  KV_RETURN_IF_ERROR(layout.Validate());
  model->team_ = options.team;
  if (model->team_ == nullptr) {
    KV_ASSIGN_OR_RETURN(model->team_, WorkerTeam::Create(options.thread_count));
  }
  if (options.gpu.has_value()) {
    KV_RETURN_IF_ERROR(CheckGpuSupport(model->config_));  // This says more than a missing driver.
    model->gpu_ = options.device;
    if (model->gpu_ == nullptr) {
      KV_ASSIGN_OR_RETURN(model->gpu_, gpu::Device::Open(*options.gpu));
    }
    KV_ASSIGN_OR_RETURN(options.kv_bytes_cap,
                        GpuRoomForKv(model->file_, model->config_, options, *model->gpu_));
  }
  KV_ASSIGN_OR_RETURN(const KvSize size, SizeKv(options, model->config_, layout));
  if (options.head != nullptr) {
    model->head_room_ = MakeRoomForHead(model->config_, layout, size, options);
  }

  KV_ASSIGN_OR_RETURN(Weights weights,
                      Weights::Load(model->file_, model->config_, *model->team_, options.loading));
  model->weights_ = std::make_unique<Weights>(std::move(weights));
  model->relevance_ = LoadRelevanceHead(model->file_, model->config_, *model->weights_,
                                        options.loading, model->text_->vectors());
  model->decisions_ =
      LoadDecisionHead(model->file_, model->config_, *model->weights_, model->text_->tokenizer());
  if (gpu::Device* const gpu = model->gpu_.get()) {
    gpu->set_exits_on_failure(false);  // The caller may still take the CPU.
    const Status moved = model->MoveWeightsToGpu(options);
    gpu->set_exits_on_failure(true);
    if (gpu->has_failed())
      return MakeStatus(StatusCode::kUnavailable, "{}; use --device cpu",
                        MessageOf(gpu->failure()));
    KV_RETURN_IF_ERROR(moved);
  }
  KV_RETURN_IF_ERROR(model->CreateRunner(options));
  if (options.probes_weights) KV_RETURN_IF_ERROR(model->RefuseWeightsOfNaN());
  return model;
}

Status LoadedModel::MoveWeightsToGpu(const LoadedModelOptions& options) {
  KV_ASSIGN_OR_RETURN(gpu_weights_, GpuWeights::Send(config_, *weights_, *gpu_));
  // The simulated GPU runs the code that the tests have run, and would take minutes.
  if (options.gpu == gpu::DeviceKind::kGpu && options.checks_kernels) {
    const uint32_t max_rows = std::max(options.limits.max_rows, options.long_step_rows);
    gpu::KernelTrial trial(*gpu_);
    KV_RETURN_IF_ERROR(CheckGpuKernels({config_, *weights_, gpu_weights_, *gpu_}, options.kv_types,
                                       max_rows, *team_, trial));
  }
  weights_->KeepEmbeddingOnly();
  return OkStatus();
}

Status LoadedModel::LoadDraft(GgufFile gguf, const WeightsLoadOptions& loading) {
  // The draft's own runner and cache only probe its weights, so they are as small as possible.
  LoadedModelOptions options;
  options.team = team_;
  if (gpu_ != nullptr) options.gpu = gpu::DeviceKind::kGpu;
  options.device = gpu_;
  options.checks_kernels = false;  // A draft's bits decide nothing.
  options.context_tokens = kUnitTokens;
  options.limits = {kUnitTokens, 1, 1};
  options.loading = loading;
  KV_ASSIGN_OR_RETURN(std::unique_ptr<LoadedModel> draft, Load(std::move(gguf), options));
  KV_ASSIGN_OR_RETURN(const ModelConfig config,
                      ReadModelConfig(draft->file_, /*context_tokens=*/0));
  auto sizes = std::make_unique<const WindowSizes>(config, runner_->limits().max_sequences,
                                                   runner_->profile());
  KV_ASSIGN_OR_RETURN(window_runner_,
                      draft->MakeRunner(sizes->layout, sizes->block_counts, sizes->count,
                                        sizes->limits, {sizes->state_count}));
  draft_ = std::move(draft);
  windows_ = std::move(sizes);
  return OkStatus();
}

Status LoadedModel::LoadEncoder(const GgufFile& mmproj, const EncoderOptions& options) {
  KV_RETURN_IF_ERROR(runner_->CheckImages());
  KV_ASSIGN_OR_RETURN(EncoderConfig config, ReadEncoderConfig(mmproj, config_, options.max_rows));
  ImageSettings& images = config.images;
  KV_CHECK(!config_.images.whole_images() || MaxUnitRows(images) <= runner_->limits().max_rows);
  const Tokenizer& tokenizer = text_->tokenizer();
  KV_RETURN_IF_ERROR(ImageTokenOf(tokenizer, images.marker).status());
  // Some files of Gemma 3 end before this token. Any other will do, since no embedding is read for it.
  if (!ImageTokenOf(tokenizer, images.placeholder).ok()) images.placeholder = "<pad>";
  KV_RETURN_IF_ERROR(ImageTokenOf(tokenizer, images.placeholder).status());
  std::vector<float> line_break;
  if (!images.line_break.empty()) {
    KV_ASSIGN_OR_RETURN(const TokenId token, ImageTokenOf(tokenizer, images.line_break));
    line_break.resize(config_.d_model);
    UnpackRow(weights_->token_embedding(), static_cast<uint32_t>(Index(token)), line_break);
  }
  KV_ASSIGN_OR_RETURN(EncoderWeights weights,
                      EncoderWeights::Load(mmproj, config, options, *team_));
  KV_ASSIGN_OR_RETURN(auto encoder, CpuImageEncoder::Create(std::move(config), std::move(weights),
                                                            std::move(line_break), *team_));
  text_->set_images(encoder->SettingsFor(config_.images));
  image_encoder_ = std::move(encoder);
  return OkStatus();
}

Status LoadedModel::LoadHead(const DraftHeadFile& file, const WeightsLoadOptions& loading) {
  KV_RETURN_IF_ERROR(head_room_);
  const HeadMemory::Options memory = DraftHead::MemoryFor(file, config_, kv_->layout().block_tokens,
                                                          kv_->block_count(0), sequence_ids_);
  KV_ASSIGN_OR_RETURN(
      head_, DraftHead::Load(file, {*runner_, *weights_, *team_, gpu_.get(), &gpu_weights_}, memory,
                             loading));
  if (file.keeps_kv()) kv_->EndHitsAtBorders();
  return OkStatus();
}

Status LoadedModel::LoadAdapter(const AdapterSource& source) {
  KV_ASSIGN_OR_RETURN(AdapterWeights adapter,
                      AdapterWeights::Load(source, config_, *weights_, *team_));
  adapters_.push_back(std::move(adapter));
  return cpu_runner()->UseAdapters(adapters_);
}

ModelRunner& LoadedModel::runner() { return head_ != nullptr ? *head_ : *runner_; }

std::optional<DraftParts> LoadedModel::DraftForEngine() const {
  if (head_ != nullptr) return DraftParts{CostOfLayers(head_->head_config()), head_.get()};
  if (draft_ == nullptr) return std::nullopt;
  return DraftParts{.cost = draft_->cost(),
                    .runner = window_runner_.get(),
                    .windows = windows_.get(),
                    .tokenizer = &draft_->text().tokenizer()};
}

Status LoadedModel::RefuseWeightsOfNaN() {
  constexpr TokenId kToken{0};
  constexpr BlockId kBlock{0};  // Nothing is cached yet.
  Batch batch;
  BatchSequence& sequence = batch.sequences.emplace_back();
  sequence.tokens = {&kToken, 1};
  for (uint32_t g = 0; g < kv_->layout().group_count(); ++g) sequence.kv.blocks[g] = {&kBlock, 1};
  runner_->Run(batch);
  if (runner_->has_failed()) return Internal("a stage has failed");
  const std::span<const float> logits = runner_->logits(0);
  const auto bad = std::find_if_not(logits.begin(), logits.end(),
                                    [](float logit) { return std::isfinite(logit); });
  if (bad == logits.end()) return OkStatus();
  return MakeStatus(StatusCode::kDataLoss,
                    "the file may be damaged: its weights are too large or not numbers "
                    "(after token 0, the logit "
                    "of token {} is {})",
                    bad - logits.begin(), *bad);
}

Status LoadedModel::CreateRunner(const LoadedModelOptions& options) {
  KvCache::Options cache;
  cache.strategy = options.kv_strategy;
  cache.layout = KvLayoutFor(config_, options.block_tokens, options.kv_types);
  KV_ASSIGN_OR_RETURN(const KvSize size, SizeKv(options, config_, cache.layout));
  cache.block_counts = size.block_counts;
  cache.states = size.states;
  cache.shared_bytes = size.shared_bytes;
  cache.evict = options.kv_evict;
  cache.max_sequences = sequence_ids_ = options.max_sequences + options.held_prefixes;
  cache.max_sequence_tokens = size.context_tokens;
  memory_limits_context_ =
      options.context_tokens == 0 && size.context_tokens < config_.context_length;
  step_rows_ = options.limits.max_rows;
  StepLimits limits = options.limits;
  limits.max_rows = std::max(step_rows_, options.long_step_rows);
  limits.max_logits_rows += options.scoring_rows;
  KV_ASSIGN_OR_RETURN(runner_, options.make_staged_runner
                                   ? options.make_staged_runner(config_, *weights_, cache, limits)
                                   : MakeRunner(cache.layout, cache.block_counts,
                                                cache.max_sequences, limits, size.states));
  KV_ASSIGN_OR_RETURN(kv_, KvCache::Create(cache));
  newest_keys_bytes_ = cache.layout.newest_keys_bytes() * options.max_sequences;
  kv_bytes_ = kv_->usage().total + newest_keys_bytes_ +
              (size.shared_bytes != 0 ? 0 : StateBytes(cache.layout, {0, size.states.computing}));
  return OkStatus();
}

StatusOr<std::unique_ptr<ModelRunner>> LoadedModel::MakeRunner(
    const KvLayout& layout, std::span<const uint32_t> block_counts, uint32_t max_sequences,
    const StepLimits& limits, StateCounts states) {
  if (gpu_ != nullptr) {
    return GpuModelRunner::Create({config_, *weights_, gpu_weights_, *gpu_}, layout, block_counts,
                                  max_sequences, limits, states);
  }
  // Some of the `max_sequences` may never have newest keys: memory that is not touched is free.
  StatusOr<KvMemory> memory = KvMemory::Allocate(layout, block_counts, max_sequences, states.slots);
  if (!memory.ok()) {
    return ResourceExhausted("cannot allocate the KV memory: {}; lower --kv-memory or --ctx",
                             MessageOf(memory.status()));
  }
  memory->Interleave(team_->nodes());
  return CpuModelRunner::Create(config_, *weights_, *std::move(memory), limits, *team_);
}

StepCost::Options LoadedModel::cost() const {
  StepCost::Options cost = CostOfLayers(config_);
  cost.device = runner_->profile();
  const KvLayout& layout = runner_->kv_layout();
  if (layout.groups.front().window == 0) {
    cost.context_share = static_cast<double>(layout.block_bytes(0)) / layout.block_tokens /
                         static_cast<double>(weights_->step_bytes(/*rows=*/1));
  }
  cost.initial_macs_per_us = cost.device.macs_per_us;
  cost.unpacks_weights = gpu_ != nullptr || UnpacksWeights(config_, *weights_, *team_);
  return cost;
}

std::string LoadedModel::AdviceFor(uint64_t tokens) const {
  // config_ may be for the context that was asked for (Phi-3); the file has the longest.
  const StatusOr<ModelConfig> whole = ReadModelConfig(file_, /*context_tokens=*/0);
  const uint32_t longest = whole.ok() ? whole->context_length : config_.context_length;
  if (tokens > longest) {
    return fmt::format("the model's context is {}, and no option makes it longer", longest);
  }
  const KvLayout& layout = kv_->layout();
  const uint64_t needed = KvSequenceBytes(layout, tokens, step_rows_) + newest_keys_bytes_ +
                          StateBytes(layout, kLeastStates);
  if (!memory_limits_context_ || needed <= kv_bytes_) {
    return fmt::format("give --ctx {} (the model's context is {})", tokens, longest);
  }
  // In a fixed division, windows and states give up memory only for a context that was asked for.
  const bool needs_context =
      layout.has_states() ||
      needed - newest_keys_bytes_ < layout.SequenceBlocks(tokens) * layout.block_bytes();
  const std::string context =
      needs_context && !kv_->budget().shared() ? fmt::format("--ctx {} and ", tokens) : "";
  const bool least = layout.types == KvTypes{KvType::kInt4, KvType::kInt4};
  return fmt::format("give {}--kv-memory {}{} (it is {}; the model's context is {})", context,
                     SizeForAtLeast(needed), least ? "" : ", or a smaller --kv-type",
                     ShownBytes(kv_bytes_), longest);
}

BlockHash LoadedModel::Root(const std::string& tenant_salt) const {
  return KvRootOf(weights_->digest(), config_, runner_->kv_layout(), tenant_salt);
}

BlockHash KvRootOf(const Digest& digest, const ModelConfig& config, const KvLayout& layout,
                   const std::string& tenant_salt) {
  KvFormat format;
  // Tensor data and what the metadata says about computing with it, under one name.
  std::vector<std::byte> identity(digest.begin(), digest.end());
  const std::string canonical = CanonicalText(config);
  const size_t digest_bytes = identity.size();
  identity.resize(digest_bytes + canonical.size());
  std::memcpy(identity.data() + digest_bytes, canonical.data(), canonical.size());
  format.model_digest = DigestOf(identity).bytes;
  format.layout = layout;
  for (const KvGroup& group : format.layout.groups) format.rope.push_back(RopeOf(config, group));
  format.tenant_salt = tenant_salt;
  return RootHash(format);
}

}  // namespace kvasir
