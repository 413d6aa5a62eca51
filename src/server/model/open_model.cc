#include "server/model/open_model.h"

#include <malloc.h>

#include <algorithm>
#include <cmath>
#include <utility>

#include "api/served_model.h"
#include "base/byte_size.h"
#include "base/counted.h"
#include "base/machine_share.h"
#include "catalog/replacement.h"
#include "catalog/shard_set.h"
#include "engine/draft/window_source.h"
#include "engine/loading/gpu_room.h"
#include "engine/loading/kv_size.h"
#include "engine/loading/memory_needs.h"
#include "engine/scheduler/scheduler_options.h"
#include "engine/stores/stored_values.h"
#include "hub/quantized_copy.h"
#include "hub/repo_files.h"
#include "hub/repo_version.h"
#include "hub/source_digest.h"
#include "io/address_limits.h"
#include "io/file_lock.h"
#include "io/log.h"
#include "io/terminal.h"
#include "io/thread_stacks.h"
#include "model/gpu/support.h"
#include "server/flags/option_values.h"
#include "server/model/adapter_plan.h"
#include "server/model/default_draft.h"
#include "server/model/earlier_versions.h"
#include "server/model/head_plan.h"
#include "server/model/large_biases.h"
#include "server/model/model_room.h"
#include "server/model/repo_update.h"
#include "server/model/team_size.h"
#include "server/model/type_advice.h"
#include "server/model/weight_cache.h"
#include "stages/plan.h"
#include "stages/runner.h"
#include "stages/support.h"

namespace kvasir {
namespace {

// Under `ulimit -v`, their stacks need room: eleven for a disk, and one for a remote store.
constexpr uint32_t kStoreThreadCount = 12;
constexpr const char* kNoRoomForDraft =
    "the memory has no room for it beside the weights and the KV cache";

StepLimits LimitsFor(const OpenNeeds& needs, const DeviceProfile& device) {
  const uint32_t batch = needs.max_sequences.value_or(
      std::min(device.max_batch(), needs.max_rows.value_or(UINT32_MAX)));
  return {.max_rows = needs.max_rows.value_or(device.MaxRows(batch)),
          .max_sequences = batch,
          .max_logits_rows =
              needs.serves ? device.MaxLogitsRows(batch) : std::max(needs.max_logits_rows, batch)};
}

StatusOr<LoadedModelOptions> LoadOptions(const ModelFlags& flags, const OpenNeeds& needs) {
  LoadedModelOptions options;
  KV_ASSIGN_OR_RETURN(options.thread_count, ApplyMachineFlags(flags));
  options.gpu = flags.gpu();
  options.context_tokens = std::max(flags.context_tokens, needs.context_tokens);
  if (needs.context_tokens > flags.context_tokens) options.context_advice = needs.context_advice;
  // The checks of these options have seen that the names are known.
  options.kv_strategy = flags.strategy();
  options.kv_evict = KvEvictFromName(flags.kv_evict).value_or(options.kv_evict);
  options.limits = LimitsFor(needs, ExpectedProfile(flags));
  options.max_sequences = options.limits.max_sequences;
  options.held_prefixes =
      needs.held_prefixes + (needs.serves ? MaxSuspended(options.max_sequences) : 0);
  KV_ASSIGN_OR_RETURN(options.kv_types, flags.kv_types());
  if (!flags.kv_memory.empty()) {
    KV_ASSIGN_OR_RETURN(options.kv_bytes, ParseByteSize(flags.kv_memory));
    if (flags.device != "gpu" && !flags.is_staged) {
      KV_RETURN_IF_ERROR(CheckMachineHolds("--kv-memory", flags.kv_memory, options.kv_bytes));
    }
  }
  options.limited_addresses = AreAddressesLimited();
  return options;
}

// A model that has no valid layout passes here. Loading it says what is wrong.
Status CheckLayout(const GgufFile& file, const LoadedModelOptions& options,
                   const OpenNeeds& needs) {
  if (!needs.check_layout) return OkStatus();
  const StatusOr<ModelConfig> config = ReadModelConfig(file, options.context_tokens);
  if (!config.ok()) return OkStatus();
  const KvLayout layout = KvLayoutFor(*config, options.block_tokens, options.kv_types);
  return layout.Validate().ok() ? needs.check_layout(layout) : OkStatus();
}

// Encodes one token. Fails with kDataLoss if the result is not finite.
Status ProbeEncoder(TextEncoder& encoder) {
  constexpr TokenId kToken{0};
  const EncoderText text = {.tokens = {&kToken, 1}};
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<TextJob> job, encoder.Start({&text, 1}));
  while (!job->Advance()) continue;
  if (std::ranges::all_of(job->result(0), [](float value) { return std::isfinite(value); }))
    return OkStatus();
  return MakeStatus(StatusCode::kDataLoss,
                    "the file may be damaged: its weights are too large or not numbers");
}

// Plan, then Load. The model works without its own draft head, the default draft and its encoder, so
// their problems are only logged, unless the user has named one that is wrong.
class ModelOpener {
 public:
  ModelOpener(const ModelFlags& flags, const OpenNeeds& needs, const ModelSource& source,
              LoadedModelOptions options)
      : flags_(flags), needs_(needs), source_(source), options_(std::move(options)) {
    opened_.has_large_biases = HasLargeAttentionBiases(source);
    options_.kv_types = SafeKvTypes(options_.kv_types, flags, source);
    if (!needs.lowers_context || options_.context_tokens == 0) return;
    if (const StatusOr<ModelConfig> config = ReadModelConfig(source.gguf()); config.ok())
      options_.context_tokens = std::min(options_.context_tokens, config->context_length);
  }

  StatusOr<MemoryPlan> Plan(bool will_load = false) {
    KV_RETURN_IF_ERROR(CheckLayout(source_.gguf(), options_, needs_));
    KV_ASSIGN_OR_RETURN(adapters_, will_load ? AdapterPlan::Open(flags_, source_)
                                             : AdapterPlan::Outline(flags_, source_));
    // glibc would reserve 64 MiB of addresses for each thread that allocates.
    if (options_.limited_addresses) mallopt(M_ARENA_MAX, 1);
    if (needs_.connect_stages) return PlanWithStages();
    if (is_text_encoder()) {
      if (!needs_.takes_text_encoder) return Explain(ReadModelConfig(source_.gguf()).status());
      KV_RETURN_IF_ERROR(Explain(StartWorkers()));
      KV_RETURN_IF_ERROR(Explain(Divide()));
      return opened_.plan;
    }
    KV_RETURN_IF_ERROR(WithPrefix(FindDraft(), "--draft"));
    KV_RETURN_IF_ERROR(FindEncoder());
    KV_RETURN_IF_ERROR(Explain(SizeTeam()));
    KV_RETURN_IF_ERROR(Explain(StartWorkers()));
    KV_RETURN_IF_ERROR(Explain(Divide()));
    if (has_unnamed_draft() && opened_.plan.draft_bytes == 0) {
      LeaveOutDraft(ResourceExhausted("{}", kNoRoomForDraft));
      KV_RETURN_IF_ERROR(Explain(Divide()));
    }
    if (options_.gpu.has_value()) {
      KV_RETURN_IF_ERROR(Explain(FitGpu()));
    } else if (has_default_draft()) {
      KV_RETURN_IF_ERROR(Explain(KeepContextBeforeDraft()));
    }
    LeaveOutUnplannedEncoder();
    return opened_.plan;
  }

  // In place of Plan and Load.
  StatusOr<PlannedModel> PlanWithContext() {
    KV_ASSIGN_OR_RETURN(const MemoryPlan plan, Plan());
    if (is_text_encoder()) {
      KV_ASSIGN_OR_RETURN(const auto settings, ReadTextEncoderSettings(source_.gguf()));
      return PlannedModel{plan, ContextOf(settings)};
    }
    KV_ASSIGN_OR_RETURN(const ModelConfig config,
                        ReadModelConfig(source_.gguf(), options_.context_tokens));
    StatusOr<KvSize> size = SizePlannedKv(OptionsWithEncoder(), config);
    if (!size.ok()) size = SizePlannedKv(options_, config);  // Load also tries without the encoder.
    return PlannedModel{plan, size.ok() ? size->context_tokens : 0, opened_.device};
  }

  // In place of Plan and Load. If there is no plan, the context is the one that was asked for.
  StatusOr<ExpectedModel> Expect() {
    is_quiet_ = true;
    if (is_text_encoder()) {
      KV_ASSIGN_OR_RETURN(const auto settings, ReadTextEncoderSettings(source_.gguf()));
      KV_RETURN_IF_ERROR(Divide());
      return ExpectedModel{ContextOf(settings), false, kEncoderTasks[Index(settings.kind)],
                           opened_.plan.total_bytes()};
    }
    KV_ASSIGN_OR_RETURN(const ModelConfig config,
                        ReadModelConfig(source_.gguf(), options_.context_tokens));
    const uint32_t asked =
        options_.context_tokens > 0 ? options_.context_tokens : config.context_length;
    if (options_.gpu.has_value() || !Plan().ok()) return ExpectedModel{asked};
    const StatusOr<KvSize> size = SizePlannedKv(OptionsWithEncoder(), config);
    return ExpectedModel{size.ok() ? size->context_tokens : asked,
                         size.ok() && encoder_.has_value(),
                         "",
                         size.ok() ? opened_.plan.total_bytes() : 0,
                         opened_.plan.maps_experts,
                         is_compact()};
  }

  // The result lacks its `source`.
  StatusOr<OpenedModel> Load() {
    if (is_text_encoder()) {
      KV_RETURN_IF_ERROR(Explain(LoadTextEncoder(opened_.encoder.emplace())));
      return std::move(opened_);
    }
    if (!needs_.connect_stages) options_.kv_bytes_cap = opened_.plan.kv_bytes;
    MemoryPlan& plan = opened_.plan;
    if (encoder_.has_value()) {
      no_images_ = WithPrefix(LoadModel(OptionsWithEncoder()), "with room for its encoder");
      if (no_images_.ok()) no_images_ = opened_.model->runner().CheckImages();
      if (no_images_.ok()) KV_RETURN_IF_ERROR(NoteEncoder(LoadEncoder(*encoder_, *opened_.model)));
    }
    if (opened_.model == nullptr) KV_RETURN_IF_ERROR(LoadModel(options_));
    SayLoading();
    KV_RETURN_IF_ERROR(adapters_.Load(*opened_.model));
    opened_.adapters = adapters_.adapters();
    opened_.adapter_texts = adapters_.texts();
    AdviseOnTypes(flags_, source_, opened_,
                  no_images_.ok() && encoder_.has_value() && encoder_->layer_count > 0,
                  options_.kv_types);
    WarnOfNoImages(no_images_);
    KV_RETURN_IF_ERROR(WithPrefix(LoadDraft(), "--draft"));
    if (!no_draft_.ok()) LogWhyNoDraft();
    if (!no_images_.ok()) plan.encoder_bytes = 0;
    if (!no_draft_.ok()) plan.draft_bytes = 0;
    if (plan.maps_experts && !opened_.model->weights().paging().has_value()) {
      plan.weight_bytes = opened_.model->weights().packed_bytes();
      plan.expert_cache_bytes = 0;
      plan.maps_experts = false;
    }
    return std::move(opened_);
  }

 private:
  bool is_text_encoder() const { return IsTextEncoder(source_.gguf()); }
  // A larger --ctx is no error, because it may be meant for a chat model beside the encoder.
  uint32_t ContextOf(const TextEncoderSettings& encoder) const {
    const uint32_t asked = options_.context_tokens;
    return asked == 0 ? encoder.max_tokens : std::min(asked, encoder.max_tokens);
  }
  bool is_compact() const { return opened_.plan.compact_saving_bytes != 0; }
  bool names_draft() const { return !needs_.draft.path.empty(); }
  bool has_default_draft() const { return wants_default_draft_ && options_.draft != nullptr; }
  bool has_unnamed_draft() const { return options_.head != nullptr || has_default_draft(); }
  Status Explain(const Status& status) const { return source_.Explain(WithAddressLimit(status)); }

  // Tells the catalog if the probe has failed. To the user, such weights are bad input.
  Status NoteProbe(const Status& status, const ModelPath& model) const {
    if (status.code() != StatusCode::kDataLoss) return status;
    NoteFailedLoad(model, ModelsFolder(flags_.models_dir));
    ModelVersion(SourceOfModel(model)).NoteBroken(std::string(MessageOf(status)));
    return InvalidArgument("{}", MessageOf(status));
  }

  // Each trial has a real team, so that its stacks count against a limit of addresses.
  Status SizeTeam() {
    const bool is_default = flags_.threads == 0;
    const int wanted = is_default
                           ? ThreadCountFor(WeightCountOf(source_.gguf()), options_.thread_count)
                           : options_.thread_count;
    const auto use = [this](TeamSize size) {
      options_.team = nullptr;
      options_.thread_count = size.worker_count;
      options_.limits.team_attention_bytes = size.attention_bytes;
    };
    const auto plan_for = [&](TeamSize size) -> StatusOr<MemoryPlan> {
      use(size);
      KV_ASSIGN_OR_RETURN(options_.team, WorkerTeam::Create(size.worker_count));
      KV_RETURN_IF_ERROR(Divide());
      return opened_.plan;
    };
    KV_ASSIGN_OR_RETURN(const TeamSize size, FitTeamToMemory(wanted, is_default, plan_for));
    use(size);
    if (size.worker_count == wanted || is_quiet_) return OkStatus();
    LogLine(
        fmt::format("memory is short, so {} gets {} threads instead of {}: more would crowd out "
                    "its KV cache or weights",
                    flags_.shown(), size.worker_count, wanted));
    return OkStatus();
  }

  Status StartWorkers() {
    KV_ASSIGN_OR_RETURN(options_.team, StartTeam(flags_, options_.thread_count));
    options_.thread_count = options_.team->worker_count();
    return OkStatus();
  }

  Status FindDraft() {
    std::unique_ptr<ModelSource> draft;
    if (names_draft()) {
      KV_ASSIGN_OR_RETURN(draft, OpenWhole(needs_.draft, flags_.models_dir));
      PrintWarnings(*draft);
    }
    if (draft != nullptr && !DraftHeadFile::IsAloneIn(draft->gguf()))
      return UseDraftModel(std::move(draft));
    if (names_draft() || needs_.own_head) {
      StatusOr<HeadPlan> head =
          HeadPlan::Find(flags_, source_, std::move(draft), options_.context_tokens);
      no_draft_ = head.status();
      if (head.ok()) head_ = *std::move(head);
      options_.head = head_.file;
    }
    wants_default_draft_ = needs_.default_draft && no_draft_.ok() && options_.head == nullptr &&
                           GainsFromDefaultDraft(flags_, source_, ExpectedProfile(flags_));
    if (wants_default_draft_) no_draft_ = FindDefaultDraft();
    return names_draft() ? no_draft_ : OkStatus();
  }

  Status FindDefaultDraft() {
    KV_ASSIGN_OR_RETURN(std::unique_ptr<ModelSource> draft, OpenDefaultDraft(flags_.models_dir));
    return UseDraftModel(std::move(draft));
  }

  Status UseDraftModel(std::unique_ptr<ModelSource> draft) {
    StatusOr<ModelConfig> config = ReadModelConfig(draft->gguf(), /*context_tokens=*/0);
    const Status status = config.ok() ? CheckDraftContext(*config) : config.status();
    if (!status.ok()) return draft->Explain(status);
    options_.draft = std::make_shared<const ModelConfig>(*std::move(config));
    options_.draft_outline =
        std::make_shared<const Weights>(Weights::Outline(draft->gguf(), *options_.draft));
    opened_.draft_source = std::move(draft);
    return OkStatus();
  }

  // This also frees the addresses of their files.
  void LeaveOutDraft(Status reason) {
    no_draft_ = std::move(reason);
    options_.head = nullptr;
    options_.draft = nullptr;
    opened_.draft_source = nullptr;
    head_ = {};
  }

  // Plans without the default draft too, and leaves it out if the context is longer then.
  Status KeepContextBeforeDraft() {
    KV_ASSIGN_OR_RETURN(const ModelConfig config,
                        ReadModelConfig(source_.gguf(), options_.context_tokens));
    const auto planned_context = [&] {
      return SizePlannedKv(OptionsWithEncoder(), config).value_or(KvSize()).context_tokens;
    };
    const MemoryPlan plan_with_draft = opened_.plan;
    const uint32_t context_with_draft = planned_context();
    std::shared_ptr<const ModelConfig> draft = std::exchange(options_.draft, nullptr);
    KV_RETURN_IF_ERROR(Divide());
    if (const uint32_t context = planned_context(); context > context_with_draft) {
      LeaveOutDraft(
          ResourceExhausted("it would shorten the context of {}; with --ctx {}, it has room",
                            Counted(context, "token"), context_with_draft));
      return OkStatus();
    }
    options_.draft = std::move(draft);
    opened_.plan = plan_with_draft;
    return OkStatus();
  }

  // Opens the GPU. An unnamed draft is left out if the model would not fit beside it, or get less context.
  Status FitGpu() {
    KV_ASSIGN_OR_RETURN(const ModelConfig config,
                        ReadModelConfig(source_.gguf(), options_.context_tokens));
    KV_RETURN_IF_ERROR(CheckGpuSupport(config));  // This says more than a missing driver.
    KV_ASSIGN_OR_RETURN(options_.device, gpu::Device::Open(*options_.gpu));
    opened_.device.name = options_.device->name();
    const MemoryPlan& plan = opened_.plan;
    const uint64_t fixed_bytes = plan.working_bytes + plan.buffer_bytes + plan.draft_bytes;
    options_.host_bytes = plan.room_bytes - std::min(plan.room_bytes, fixed_bytes);

    LoadedModelOptions alone = options_;
    if (!names_draft()) {
      alone.head = nullptr;
      alone.draft = nullptr;
    }
    KV_ASSIGN_OR_RETURN(const KvSize size, SizePlannedKv(alone, config));
    if (size.context_tokens < needs_.least_gpu_context) {
      return ResourceExhausted("{} has room for a context of {}, and the CPU for {}",
                               opened_.device.name, Counted(size.context_tokens, "token"),
                               needs_.least_gpu_context);
    }
    if (names_draft() || !has_unnamed_draft()) return OkStatus();
    if (SizePlannedKv(options_, config).value_or(KvSize()).context_tokens < size.context_tokens) {
      LeaveOutDraft(ResourceExhausted("it would shorten the context of {}; give a smaller --ctx",
                                      Counted(size.context_tokens, "token")));
    }
    return OkStatus();
  }

  void LogWhyNoDraft() const {
    if (!wants_default_draft_)
      return LogLine(fmt::format("the model's draft head is left out: {}", MessageOf(no_draft_)));
    const std::string advice =
        absl::IsResourceExhausted(no_draft_)
            ? ""
            : fmt::format("; for faster decode, run `kvasir pull {}`", kDefaultDraft);
    LogLine(fmt::format("the default draft model is left out: {}{}", MessageOf(no_draft_), advice));
  }

  Status FindEncoder() {
    StatusOr<std::optional<EncoderPlan>> encoder =
        PlanEncoder(flags_.encoder_flags, flags_, source_, options_.thread_count);
    KV_RETURN_IF_ERROR(NoteEncoder(encoder.status()));
    encoder_ = std::move(encoder).value_or(std::nullopt);
    return OkStatus();
  }

  void LeaveOutUnplannedEncoder() {
    if (!encoder_.has_value() || opened_.plan.encoder_bytes != 0) return;
    no_images_ = ResourceExhausted(
        "its encoder needs {} of memory, which the weights and the KV cache do not leave; free "
        "some memory, or give a smaller --kv-memory",
        ShownBytes(encoder_->bytes));
    encoder_.reset();
  }

  // Fails if the start must end.
  Status NoteEncoder(const Status& status) {
    no_images_ = status;
    const bool goes_on =
        flags_.encoder_flags.path.empty() || status.code() == StatusCode::kResourceExhausted;
    return goes_on ? OkStatus() : WithPrefix(status, "--mmproj");
  }

  LoadedModelOptions OptionsWithEncoder() const {
    LoadedModelOptions options = options_;
    if (encoder_.has_value() && encoder_->whole_rows > 0) {
      options.limits.max_rows =
          std::max(options.limits.max_rows, encoder_->whole_rows + options.max_sequences);
    }
    return options;
  }

  StatusOr<KvSize> SizePlannedKv(LoadedModelOptions options, const ModelConfig& config) const {
    options.kv_bytes_cap = opened_.plan.kv_bytes;
    if (options.device != nullptr) {
      KV_ASSIGN_OR_RETURN(options.kv_bytes_cap,
                          GpuRoomForKv(source_.gguf(), config, options, *options.device));
    }
    const KvLayout layout = KvLayoutFor(config, options.block_tokens, options.kv_types);
    KV_RETURN_IF_ERROR(layout.Validate());
    return SizeKv(options, config, layout);
  }

  // Logs what stages must do without, or fails if the user has named it.
  Status LeaveOutForStages() {
    if (!flags_.adapters.fetched.empty()) {
      return InvalidArgument("stages do not support adapters; serve it on one machine");
    }
    KV_RETURN_IF_ERROR(WithPrefix(FindDraft(), "--draft"));
    if (options_.head != nullptr) {
      LeaveOutDraft(
          Unimplemented("stages do not support MTP heads; --draft can name a small model"));
      if (names_draft()) return WithPrefix(no_draft_, "--draft");
    }
    return OkStatus();
  }

  // The default draft gets only the memory that the plan leaves over.
  StatusOr<StagedPlan> DivideAmongStages(const StageSurvey& survey) {
    KV_ASSIGN_OR_RETURN(MemoryNeeds memory, Needs());
    const uint64_t draft_bytes = std::exchange(memory.head_bytes, 0);
    KV_ASSIGN_OR_RETURN(StagedPlan plan,
                        PlanStages(survey, memory, RoomFor(memory),
                                   encoder_.has_value() ? encoder_->deep_layer_count : 0));
    if (plan.server.total_bytes() + draft_bytes <= plan.server.room_bytes) {
      plan.server.draft_bytes += draft_bytes;
    } else if (has_default_draft()) {
      LeaveOutDraft(ResourceExhausted("{}", kNoRoomForDraft));
    }
    return plan;
  }

  // In place of the rest of Plan. The stages then begin to load.
  StatusOr<MemoryPlan> PlanWithStages() {
    KV_RETURN_IF_ERROR(Explain(ReadStagedConfig(source_.gguf(), options_.context_tokens).status()));
    KV_RETURN_IF_ERROR(LeaveOutForStages());
    KV_RETURN_IF_ERROR(FindEncoder());
    if (flags_.threads == 0) {
      options_.thread_count = ThreadCountFor(WeightCountOf(source_.gguf()), options_.thread_count);
    }
    KV_RETURN_IF_ERROR(Explain(StartWorkers()));
    KV_RETURN_IF_ERROR(Explain(Needs().status()));  // Before it waits for the stages.
    SayLoading();
    KV_ASSIGN_OR_RETURN(StageChain* const chain, needs_.connect_stages());
    LoadedModelOptions probing = options_;
    source_.Connect(probing.loading);
    KV_ASSIGN_OR_RETURN(const StageSurvey survey,
                        SurveyStages(*chain, source_.gguf(), CommitInPath(SourceOfModel(flags_)),
                                     probing, needs_.stage_layer_counts));
    StatusOr<StagedPlan> divided = DivideAmongStages(survey);
    if (!divided.ok() && encoder_.has_value()) {
      KV_RETURN_IF_ERROR(NoteEncoder(divided.status()));
      encoder_.reset();
      divided = DivideAmongStages(survey);
    }
    KV_ASSIGN_OR_RETURN(const StagedPlan plan, std::move(divided));
    LogLine(plan.text);
    if (NamesWeightFolder(flags_)) LogLine("--cache-weights has no effect with --stages");
    chain->Assign(plan.ranges);
    own_layers_ = plan.ranges.front();
    options_.kv_bytes_cap = plan.kv_bytes;
    options_.make_staged_runner = [chain, team = options_.team.get()](
                                      const ModelConfig& config, const Weights& weights,
                                      const KvCache::Options& cache, const StepLimits& limits) {
      return StagedRunner::Create(config, weights, cache, limits, *team, *chain);
    };
    opened_.plan = plan.server;
    LeaveOutUnplannedEncoder();
    return opened_.plan;
  }

  Status Divide() {
    KV_ASSIGN_OR_RETURN(const MemoryNeeds memory, Needs());
    opened_.plan = PlanMemory(memory, RoomFor(memory));
    // The cache must not shrink by the readings that the user has overruled.
    opened_.plan.kv_is_default &= flags_.available_memory.empty();
    return OkStatus();
  }

  StatusOr<MemoryNeeds> Needs() {
    const GgufFile* draft = options_.draft != nullptr ? &opened_.draft_source->gguf() : nullptr;
    KV_ASSIGN_OR_RETURN(MemoryNeeds memory,
                        MeasureNeeds(source_.gguf(), draft, OptionsWithEncoder()));
    if (names_draft()) memory.draft_bytes += std::exchange(memory.head_bytes, 0);
    if (has_default_draft()) memory.head_bytes = std::exchange(memory.draft_bytes, 0);
    if (encoder_.has_value()) memory.encoder_bytes = encoder_->bytes;
    if (!needs_.scores_prompts) memory.scoring_row_bytes = 0;
    if (!needs_.takes_long_steps) memory.long_step_bytes = memory.long_step_rows = 0;
    adapters_.AddNeeds(OptionsWithEncoder().limits.max_rows, memory);
    if (!needs_.has_stores) memory.least_buffer_bytes = memory.buffer_bytes = 0;
    if (needs_.stages_packs) {  // The staging third holds at least one run.
      memory.least_buffer_bytes *= 3;
      memory.buffer_bytes = std::max(memory.buffer_bytes / 2 * 3, memory.least_buffer_bytes);
    }
    memory.working_bytes += needs_.working_bytes;
    // An encoder's requests fit into what its parent keeps back, and must crowd out no chat model.
    if (!is_text_encoder() || !needs_.shared_room) memory.request_bytes = needs_.request_bytes;
    memory.image_request_bytes = needs_.image_request_bytes;
    memory.stack_bytes =
        kThreadStackBytes * (needs_.thread_count + (needs_.has_stores ? kStoreThreadCount : 0));
    return memory;
  }

  MemoryRoom RoomFor(const MemoryNeeds& memory) {
    if (!room_.has_value()) {
      room_ = needs_.shared_room.value_or(MemoryRoom{flags_.StatedBytesOr(AvailableMemoryBytes()),
                                                     flags_.StatedBytesOr(CapacityBytes())});
    }
    MemoryRoom room = *room_;
    room.address_bytes = FreeAddressBytes();
    // Stacks and the buffers of StoredValues count in full, though most of them is never touched.
    const uint64_t idle_bytes =
        memory.stack_bytes + (needs_.has_stores ? StoredValues::kBuffersBytes : 0);
    const uint64_t data_bytes = std::max(FreeDataBytes(), idle_bytes) - idle_bytes;
    room.available_bytes = std::min(room.available_bytes, data_bytes);
    room.capacity_bytes = std::min(room.capacity_bytes, data_bytes);
    return room;
  }

  // Waits for the checks of the model, so that no mistake follows these lines.
  void SayLoading() {
    if (std::exchange(said_loading_, true)) return;
    if (needs_.on_loading) needs_.on_loading();
    if (const uint64_t capacity = CapacityBytes(); flags_.StatedBytesOr(0) > capacity) {
      LogLine(
          fmt::format("warning: --available-memory {} is more than the {} that this process may "
                      "use, so the memory may run out",
                      flags_.available_memory, ShownBytes(capacity)));
    }
    if (is_compact()) {
      LogLine(fmt::format(
          "the widened weights do not fit beside the KV cache, so IQ1, IQ2 and IQ3 stay "
          "compact, which saves {} and costs more arithmetic",
          ShownBytes(opened_.plan.compact_saving_bytes)));
    }
    if (opened_.plan.missing_bytes() == 0) return;
    LogLine(
        fmt::format("warning: the memory may run out, because the plan takes {}; free some memory, "
                    "or use a smaller "
                    "--kv-memory, --ctx, --request-memory or model",
                    opened_.plan.Text()));
  }

  // Lets `loading` read the weights from `source` or a repacked file, and show the progress.
  void Connect(const ModelSource& source, ProgressBar& bar, WeightsLoadOptions& loading) {
    source.Connect(loading);
    loading.progress = [this, &bar](double share) {
      SayLoading();
      bar.Update(share);
    };
    if (&source == &source_ && needs_.connect_stages) {
      loading.layers = own_layers_;
      return;  // A repacked file has all layers.
    }
    UseWeightFile(source, flags_, &source == &source_ && opened_.plan.maps_experts, loading);
    loading.repacked = [this, find = loading.repacked](const auto& config, WorkerTeam& team) {
      auto found = find(config, team);
      if (found.ok() && found->has_value() && !(*found)->paging && !options_.gpu.has_value())
        opened_.plan.file_weight_bytes += (*found)->bytes.size();
      return found;
    };
  }

  Status LoadModel(LoadedModelOptions options) {
    ProgressBar bar("loading");
    options.long_step_rows = opened_.plan.long_step_rows;
    options.scoring_rows = opened_.plan.scoring_rows;
    if (is_compact()) options.loading.low_bits = LowBits::kCompact;
    Connect(source_, bar, options.loading);
    // The probe reads all weights once more, so Kvasir's own copies get it only once.
    const bool is_copy = !options.gpu.has_value() &&
                         QuantizedCopy::IsKept(flags_.path, ModelsFolder(flags_.models_dir));
    const std::string checked = QuantizedCopy::CheckedPath(flags_.path);
    const std::optional<Digest> known =
        is_copy ? CachedDigest::Read(checked, source_) : std::nullopt;
    options.probes_weights = !known.has_value();
    StatusOr<std::unique_ptr<LoadedModel>> model = LoadedModel::Load(source_.gguf(), options);
    if (!model.ok()) return Explain(NoteProbe(model.status(), flags_));
    opened_.model = *std::move(model);
    if (known.has_value() && known != opened_.model->weights().digest()) {
      QuantizedCopy::Distrust(flags_.path);
      return Internal("{}: the disk has damaged this copy; start again to rebuild it", flags_.path);
    }
    if (is_copy && options.probes_weights)
      CachedDigest::For(source_, opened_.model->weights().digest()).Write(checked);
    return CheckPooling(flags_, opened_.model->text().vectors());
  }

  Status LoadTextEncoder(OpenedEncoder& out) {
    KV_RETURN_IF_ERROR(CheckRoomFor(source_));
    KV_ASSIGN_OR_RETURN(out.text, TextModel::Load(source_.gguf()));
    KV_RETURN_IF_ERROR(CheckPooling(flags_, out.text->vectors()));
    SayLoading();
    if (options_.gpu.has_value()) LogLine("--device has no effect: encoders run on the CPU");
    source_.Connect(options_.loading);
    out.team = options_.team;
    KV_ASSIGN_OR_RETURN(out.model, TextEncoder::Load(source_.gguf(), options_.loading, *out.team));
    if (QuantizedCopy::IsKept(flags_.path, ModelsFolder(flags_.models_dir)))
      KV_RETURN_IF_ERROR(NoteProbe(ProbeEncoder(*out.model), flags_));
    out.context_tokens = ContextOf(out.model->settings());
    if (out.text->tokenizer().vocab_size() <= out.model->settings().vocab_size) return OkStatus();
    return InvalidArgument("the tokenizer has more tokens than the embedding has rows");
  }

  Status LoadDraft() {
    if (head_.file != nullptr) no_draft_ = head_.Load(*opened_.model);
    if (opened_.draft_source == nullptr) return names_draft() ? no_draft_ : OkStatus();
    const ModelSource& draft = *opened_.draft_source;
    ProgressBar bar("loading");
    WeightsLoadOptions loading = options_.loading;
    if (has_default_draft()) {
      // It is read into memory, because damage in a mapped file of weights would end the process.
      draft.Connect(loading);
      no_draft_ = draft.Explain(opened_.model->LoadDraft(draft.gguf(), loading));
      if (no_draft_.ok()) opened_.plan.draft_name = kDefaultDraft;
      return OkStatus();
    }
    Connect(draft, bar, loading);
    opened_.plan.draft_name = needs_.draft.shown();
    const Status loaded = opened_.model->LoadDraft(draft.gguf(), loading);
    return draft.Explain(WithAddressLimit(NoteProbe(loaded, needs_.draft)));
  }

  const ModelFlags& flags_;
  const OpenNeeds& needs_;
  const ModelSource& source_;
  HeadPlan head_;
  AdapterPlan adapters_;
  LoadedModelOptions options_;
  std::optional<EncoderPlan> encoder_;
  Status no_draft_;  // Why these are left out.
  Status no_images_;
  std::optional<MemoryRoom> room_;  // Read once, so that plans can be compared.
  LayerRange own_layers_;
  bool wants_default_draft_ = false;
  bool is_quiet_ = false;
  bool said_loading_ = false;
  OpenedModel opened_;
};

ModelFlags OnDevice(ModelFlags flags, const char* device) {
  flags.device = device;
  return flags;
}

// Calls open(flags, needs). For --device auto, it does so for the GPU, and then if need be for the CPU.
template <typename Opened, typename Open>
StatusOr<Opened> OnBestDevice(const ModelFlags& flags, const OpenNeeds& needs,
                              const ModelSource& source, const Open& open) {
  if (flags.device != "auto") return open(flags, needs);
  Status obstacle = FindGpuFor(flags, source.gguf()).status();
  if (obstacle.ok()) {
    const ExpectedModel on_cpu = ExpectModel(flags, needs, source).value_or(ExpectedModel());
    OpenNeeds on_gpu = needs;
    if (on_cpu.plan_bytes != 0) on_gpu.least_gpu_context = on_cpu.context_tokens;
    StatusOr<Opened> opened = open(OnDevice(flags, "gpu"), on_gpu);
    if (opened.ok()) opened->device.reason = "the model runs on it, and fits with its context";
    if (opened.ok() || absl::IsCancelled(opened.status())) return opened;
    obstacle = opened.status();
  }
  KV_ASSIGN_OR_RETURN(Opened opened, open(OnDevice(flags, "cpu"), needs));
  opened.device = DeviceChoice::OfCpu(obstacle);
  return opened;
}

StatusOr<OpenedModel> PlanAndLoad(const ModelFlags& flags, const OpenNeeds& needs,
                                  const ModelSource& source) {
  KV_ASSIGN_OR_RETURN(LoadedModelOptions options, LoadOptions(flags, needs));
  ModelOpener opener(flags, needs, source, std::move(options));
  KV_ASSIGN_OR_RETURN(const MemoryPlan plan, opener.Plan(/*will_load=*/true));
  if (needs.reserve) KV_RETURN_IF_ERROR(needs.reserve(plan));
  return opener.Load();
}

// `model` itself, and then the versions that may stand in for it.
std::vector<ModelPath> VersionsAfter(const Status& failure, const ModelPath& model,
                                     const std::string& models_dir) {
  std::vector<ModelPath> versions = StandInsAfter(failure, model.earlier, ModelsFolder(models_dir));
  for (ModelPath& version : versions) version.typed = model.typed;
  versions.insert(versions.begin(), model);
  return versions;
}

}  // namespace

uint64_t WeightCountOf(const GgufFile& file) {
  uint64_t count = 0;
  for (const GgufTensor& tensor : file.tensors()) count += tensor.rows() * tensor.cols();
  return count;
}

StatusOr<std::unique_ptr<ModelSource>> OpenWhole(const ModelPath& model,
                                                 const std::string& models_dir) {
  KV_ASSIGN_OR_RETURN(const ShardSet shards, ShardSet::Await(model.path, ModelsFolder(models_dir)));
  KV_ASSIGN_OR_RETURN(std::unique_ptr<ModelSource> source, ModelSource::Open(model));
  KV_RETURN_IF_ERROR(shards.Confirm());
  return source;
}

StatusOr<OpenedModel> OpenModel(const ModelFlags& flags, const OpenNeeds& needs) {
  // Loading writes files beside a copy, which another process may replace or remove meanwhile.
  std::unique_ptr<Descriptor> held = QuantizedCopy::Hold(flags.path);
  KV_ASSIGN_OR_RETURN(std::unique_ptr<ModelSource> source, OpenWhole(flags, flags.models_dir));
  PrintWarnings(*source);
  KV_ASSIGN_OR_RETURN(OpenedModel opened,
                      OnBestDevice<OpenedModel>(flags, needs, *source,
                                                [&](const ModelFlags& on, const OpenNeeds& own) {
                                                  return PlanAndLoad(on, own, *source);
                                                }));
  if (flags.device == "auto") LogLine("--device auto: " + opened.device.Text());
  if (const std::string hint = HintOfUnusedGpu(flags, source->gguf()); !hint.empty()) LogLine(hint);
  opened.source = std::move(source);
  // A mapped file outlasts its deletion only if that happens on the same machine.
  opened.held_copies.push_back(std::move(held));
  opened.held_copies.push_back(QuantizedCopy::Hold(needs.draft.path));
  std::erase_if(opened.held_copies, [](const std::unique_ptr<Descriptor>& copy) {
    return copy == nullptr || LockReachOf(copy->get()) == LockReach::kLocalDisk;
  });
  NoteGoodLoad(flags, ModelsFolder(flags.models_dir));
  if (opened.draft_source != nullptr && !needs.draft.path.empty())
    NoteGoodLoad(needs.draft, ModelsFolder(flags.models_dir));
  return opened;
}

StatusOr<OpenedModel> OpenModelOrEarlier(const ModelFlags& flags, const OpenNeeds& needs) {
  OpenNeeds own_needs = needs;
  bool has_said_loading = false;
  own_needs.on_loading = [&] {
    if (needs.on_loading && !has_said_loading) needs.on_loading();
    has_said_loading = true;
  };
  StatusOr<OpenedModel> newest = OpenModel(flags, own_needs);
  if (newest.ok()) return newest;
  const Status failure = newest.status();
  const auto say_why = [&failure](const ModelPath& replaced) {
    LogWhyCached(replaced.shown(), WhyNotTaken(SourceOfModel(replaced), failure));
  };
  // The failure may be that of either model, or of the two together. So each pair is tried.
  const std::vector<ModelPath> models = VersionsAfter(failure, flags, flags.models_dir);
  const std::vector<ModelPath> drafts = VersionsAfter(failure, needs.draft, flags.models_dir);
  ModelFlags own_flags = flags;
  for (size_t pair = 1; pair < models.size() * drafts.size(); ++pair) {
    const size_t model = pair / drafts.size(), draft = pair % drafts.size();
    static_cast<ModelPath&>(own_flags) = models[model];
    own_needs.draft = drafts[draft];
    StatusOr<OpenedModel> opened = OpenModel(own_flags, own_needs);
    if (absl::IsCancelled(opened.status())) return opened;
    if (!opened.ok()) continue;
    if (model > 0) say_why(flags);
    if (draft > 0) say_why(needs.draft);
    return opened;
  }
  return failure;
}

StatusOr<PlannedModel> PlanModel(const ModelFlags& flags, const OpenNeeds& needs,
                                 const ModelSource& source) {
  return OnBestDevice<PlannedModel>(
      flags, needs, source,
      [&](const ModelFlags& on, const OpenNeeds& own) -> StatusOr<PlannedModel> {
        KV_ASSIGN_OR_RETURN(LoadedModelOptions options, LoadOptions(on, own));
        return ModelOpener(on, own, source, std::move(options)).PlanWithContext();
      });
}

StatusOr<ExpectedModel> ExpectModel(const ModelFlags& flags, const OpenNeeds& needs,
                                    const ModelSource& source) {
  ModelFlags unplaced = flags.device == "auto" ? OnDevice(flags, "cpu") : flags;
  // The plan starts the workers, because scratch memory depends on them. They need no placement.
  unplaced.numa = "off";
  KV_ASSIGN_OR_RETURN(LoadedModelOptions options, LoadOptions(unplaced, needs));
  return ModelOpener(unplaced, needs, source, std::move(options)).Expect();
}

void PrintWarnings(const ModelSource& source) {
  for (const std::string& warning : source.warnings()) LogLine("warning: " + warning);
}

}  // namespace kvasir
