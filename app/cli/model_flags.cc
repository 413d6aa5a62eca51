#include "cli/model_flags.h"

#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <functional>
#include <string>
#include <utility>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "base/worker_team.h"
#include "cli/head_plan.h"
#include "cli/model_path.h"
#include "cli/model_room.h"
#include "cli/option_values.h"
#include "cli/output.h"
#include "cli/terminal.h"
#include "cli/weight_cache.h"
#include "engine/draft/draft_fit.h"
#include "kernels/simd/isa.h"
#include "kv/sizing.h"
#include "model/kv_memory.h"

namespace kvasir {
namespace {

constexpr int kMaxThreads = 1024;
constexpr uint64_t kLeastKvBytes = 256 << 20;  // Unless that is more than half of all memory.

uint64_t MemoryBytes() {
  return static_cast<uint64_t>(::sysconf(_SC_PHYS_PAGES)) *
         static_cast<uint64_t>(::sysconf(_SC_PAGE_SIZE));
}

// Weights and scratch want the other half.
uint64_t HalfOfAvailable() { return AvailableMemoryBytes() / 2; }

// What a container or `ulimit -v` leaves for KV beside the weights, if the process must survive a need
// of `request_bytes`. A limit that is too low for that still gets some KV.
uint64_t RoomUnderLimits(uint64_t weight_bytes, uint64_t request_bytes) {
  const uint64_t addresses = FreeAddressBytes();
  const uint64_t room = std::min(ContainerBytes(), addresses);
  const uint64_t spare_addresses = addresses - std::min(addresses, weight_bytes);
  return std::max(room - std::min(room, weight_bytes + request_bytes),
                  std::min({room / 2, spare_addresses / 2, kLeastKvBytes}));
}

std::string DeviceProblem(const std::string& text) {
  if (text == "cpu" || text == "gpu" || text == "simulated") return {};
  return "must be cpu, gpu or simulated, is " + text;
}

std::string KvTypeProblem(const std::string& text) {
  if (ParseKvTypes(text).ok()) return {};
  return "must be f16, int8 or int4, or both like k=int8,v=int4, is " + text;
}

std::string StrategyProblem(const std::string& text) {
  if (KvStrategyFromName(text).has_value()) return "";
  std::string names;
  for (const KvStrategy strategy : kAllKvStrategies) {
    names += names.empty() ? "" : ", ";
    names += KvStrategyName(strategy);
  }
  return "'" + text + "' is unknown; the strategies are " + names;
}

uint64_t WeightCountOf(const GgufFile& file) {
  uint64_t count = 0;
  for (const GgufTensor& tensor : file.tensors()) count += tensor.rows() * tensor.cols();
  return count;
}

StatusOr<LoadedModelOptions> LoadOptions(const ModelFlags& flags, const OpenNeeds& needs) {
  LoadedModelOptions options;
  KV_ASSIGN_OR_RETURN(options.thread_count, ApplyMachineFlags(flags));
  options.gpu = DeviceFromName(flags.device);
  options.context_tokens = std::max(flags.context_tokens, needs.context_tokens);
  if (needs.context_tokens > flags.context_tokens) options.context_advice = needs.context_advice;
  // The checks of these options have seen that the names are known.
  options.kv_strategy = KvStrategyFromName(flags.kv_strategy).value_or(options.kv_strategy);
  options.kv_evict = KvEvictFromName(flags.kv_evict).value_or(options.kv_evict);
  options.max_sequences = needs.max_sequences;
  options.held_prefixes = needs.held_prefixes;
  options.limits.max_sequences = needs.max_sequences;
  options.limits.max_rows = needs.max_rows;
  options.limits.max_logits_rows = std::max(needs.max_logits_rows, needs.max_sequences);
  KV_ASSIGN_OR_RETURN(options.kv_types, ParseKvTypes(flags.kv_type));
  if (!flags.kv_memory.empty()) {
    KV_ASSIGN_OR_RETURN(options.kv_bytes, ParseByteSize(flags.kv_memory));
    if (flags.device != "gpu") {
      KV_RETURN_IF_ERROR(CheckMachineHolds("--kv-memory", flags.kv_memory, options.kv_bytes));
    }
  }
  options.kv_bytes_cap = HalfOfAvailable();
  return options;
}

// Calls `load` with options that read the weights from `source` or from --cache-weights, and that
// show the progress. `on_loading` is as in OpenNeeds.
Status LoadFrom(const ModelSource& source, const ModelFlags& flags, LoadedModelOptions options,
                std::function<void()> on_loading,
                const std::function<Status(const LoadedModelOptions&)>& load) {
  ProgressBar bar("loading");
  source.Connect(options.loading);
  options.loading.progress = [&](double share) {
    if (on_loading) std::exchange(on_loading, nullptr)();
    bar.Update(share);
  };
  StatusOr<WeightCache> cache;
  if (!flags.cache_weights.empty()) {
    cache = WeightCache::Open(flags.cache_weights, source.files(), options.thread_count);
    if (!cache.ok()) return WithPrefix(cache.status(), "--cache-weights");
    options.loading.repacked = cache->Read();
    options.loading.keep = [&cache](const Weights& weights) {
      const Status status = cache->Write(weights);
      if (!status.ok())
        PrintError("kvasir: --cache-weights: {}; going on without it\n", MessageOf(status));
    };
  }
  // Weights that run from the file of --cache-weights need no memory of their own.
  if (!options.loading.repacked.has_value()) {
    KV_RETURN_IF_ERROR(source.Explain(CheckRoomFor(source, FreeAddressBytes())));
  }
  return source.Explain(WithAddressLimit(load(options)));
}

// Weights in FP8, IQ1 and IQ2 take more in memory than in their files.
uint64_t WeightBytesOf(const GgufFile& file) {
  return std::max(file.file_bytes(), file.tensor_bytes());
}

// Reads what the model must know of its draft before it is loaded. A draft head goes to `head`.
Status OpenDraft(const ModelFlags& flags, const ModelPath& path, OpenedModel* opened,
                 LoadedModelOptions* options, HeadPlan* head) {
  KV_ASSIGN_OR_RETURN(opened->draft_source, ModelSource::Open(path));
  PrintWarnings(*opened->draft_source);
  if (DraftHeadFile::IsAloneIn(opened->draft_source->gguf())) {
    KV_ASSIGN_OR_RETURN(*head,
                        HeadPlan::Find(flags, *opened->source, std::move(opened->draft_source),
                                       options->context_tokens));
    options->head = head->file;
    return OkStatus();
  }
  StatusOr<DraftOutline> outline = DraftOutline::Read(opened->draft_source->gguf());
  if (!outline.ok()) return opened->draft_source->Explain(outline.status());
  outline->path = path.shown();
  options->draft = std::make_shared<const DraftOutline>(*std::move(outline));
  return OkStatus();
}

void WarnOfNoHead(const Status& why) {
  if (!why.ok()) LogLine(fmt::format("the model's draft head is left out: {}", MessageOf(why)));
}

// The model's own head gets only memory that nothing else needs.
HeadPlan PlanOwnHead(const ModelFlags& flags, const OpenNeeds& needs, const ModelSource& source,
                     LoadedModelOptions* options) {
  StatusOr<HeadPlan> head = HeadPlan::Find(flags, source, nullptr, options->context_tokens);
  WarnOfNoHead(head.status());
  if (!head.ok() || head->file == nullptr) return {};
  // While it is loaded, it may lie in memory twice.
  const uint64_t taken =
      WeightBytesOf(source.gguf()) + 2 * head->file->weight_bytes() + needs.request_bytes;
  // A folder is mapped a second time for it, and stays so while the model is loaded.
  const uint64_t kv_bytes = options->kv_bytes != 0 ? options->kv_bytes : options->kv_bytes_cap;
  if (head->own_source != nullptr && FreeAddressBytes() < taken + kv_bytes) {
    WarnOfNoHead(ResourceExhausted("`ulimit -v` leaves no room for it"));
    return {};
  }
  const uint64_t room = std::min({ContainerBytes(), FreeAddressBytes(), MemoryBytes()});
  options->head = head->file;
  options->head_room_bytes = room - std::min(room, taken);
  return *std::move(head);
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

MemoryWish WishOf(const GgufFile& file, uint64_t weight_bytes, const LoadedModelOptions& options) {
  constexpr uint32_t kLeastTokens = 256, kUsualTokens = 8192;
  const MemoryWish as_given = {weight_bytes, options.kv_bytes, options.kv_bytes, options.kv_bytes};
  const StatusOr<ModelConfig> config = ReadModelConfig(file, options.context_tokens);
  if (options.kv_bytes != 0 || !config.ok()) return as_given;
  const KvLayout layout = KvLayoutFor(*config, options.block_tokens, options.kv_types);
  if (!layout.Validate().ok()) return as_given;
  const auto bytes = [&](uint32_t most_tokens) {
    const uint32_t tokens = options.context_tokens != 0
                                ? options.context_tokens
                                : std::min(config->context_length, most_tokens);
    return KvSequenceBytes(layout, tokens, options.limits.max_rows);
  };
  // A quarter more is for a draft's KV and for checkpoints.
  return {weight_bytes, bytes(kLeastTokens), bytes(kUsualTokens) / 4 * 5,
          bytes(UINT32_MAX) * (options.max_sequences + options.held_prefixes)};
}

// The sketch of the output head gets half of the memory that nothing else wants. Several models that
// share the memory get none: it would crowd out a model, and make each swap slower.
uint64_t RoomForSketch(const MemoryWish& wish, const OpenNeeds& needs,
                       const LoadedModelOptions& options) {
  if (needs.reads_all_logits || needs.reserve) return 0;
  const uint64_t kv_bytes =
      options.kv_bytes != 0 ? options.kv_bytes : std::min(options.kv_bytes_cap, wish.most_kv_bytes);
  const uint64_t available = AvailableMemoryBytes();
  const uint64_t room = std::min(available - std::min(available, wish.weight_bytes),
                                 RoomUnderLimits(wish.weight_bytes, needs.request_bytes));
  return (room - std::min(room, kv_bytes)) / 2;
}

// Fails if the encoder would take the memory that the model needs.
Status CheckRoomBeside(const EncoderPlan& plan, uint64_t weight_bytes, uint64_t kv_bytes) {
  const uint64_t room = std::min({ContainerBytes(), FreeAddressBytes(), MemoryBytes()});
  const uint64_t left = room - std::min(room, weight_bytes + kv_bytes);
  if (plan.bytes <= left) return OkStatus();
  return ResourceExhausted(
      "its encoder needs {} of memory, but the weights and the KV cache leave only {}; give a "
      "smaller --kv-memory",
      ShownBytes(plan.bytes), ShownBytes(left));
}

// Loads the model with room for its encoder, or else without it. Only an encoder that the user has
// named and that is wrong ends the start.
Status LoadWithEncoder(const ModelFlags& flags, const OpenNeeds& needs, uint64_t weight_bytes,
                       LoadedModelOptions options, OpenedModel& opened) {
  const ModelSource& source = *opened.source;
  std::function<void()> on_loading = needs.on_loading;
  const auto load = [&](const LoadedModelOptions& sized) {
    const auto once = [&on_loading] {
      if (on_loading) std::exchange(on_loading, nullptr)();
    };
    return LoadFrom(source, flags, sized, once, [&](const LoadedModelOptions& connected) -> Status {
      KV_ASSIGN_OR_RETURN(opened.model, LoadedModel::Load(source.gguf(), connected));
      return OkStatus();
    });
  };
  const auto is_fatal = [&](const Status& status) {
    return !status.ok() && !flags.encoder_flags.path.empty() &&
           status.code() != StatusCode::kResourceExhausted;
  };
  const StatusOr<std::optional<EncoderPlan>> planned =
      PlanEncoder(flags.encoder_flags, flags, source);
  Status why = planned.status();
  if (is_fatal(why)) return WithPrefix(why, "--mmproj");
  const std::optional<EncoderPlan> plan = planned.value_or(std::nullopt);
  const uint64_t others =
      (plan ? plan->bytes : 0) + (options.head ? options.head->weight_bytes() : 0);
  const MemoryWish wish = WishOf(source.gguf(), weight_bytes + others, options);
  if (needs.reserve) {
    KV_ASSIGN_OR_RETURN(options.kv_bytes_cap, needs.reserve(wish));
  }
  options.loading.max_sketch_bytes = RoomForSketch(wish, needs, options);
  if (plan.has_value()) {
    LoadedModelOptions beside = options;
    beside.kv_bytes_cap =
        std::min(options.kv_bytes_cap,
                 RoomUnderLimits(weight_bytes + plan->bytes, needs.request_bytes_with_images));
    beside.head_room_bytes -= std::min(beside.head_room_bytes, plan->bytes);
    beside.limits.max_rows = std::max(
        options.limits.max_rows, plan->whole_rows + (plan->whole_rows > 0) * needs.max_sequences);
    why = CheckRoomBeside(
        *plan, source.gguf().tensor_bytes(),
        options.kv_bytes != 0 ? options.kv_bytes : std::min(beside.kv_bytes_cap, kLeastKvBytes));
    if (why.ok()) why = WithPrefix(load(beside), "with room for its encoder");
    if (why.ok()) why = opened.model->runner().CheckImages();
    if (why.ok()) {
      why = LoadEncoder(*plan, *opened.model);
      if (is_fatal(why)) return WithPrefix(why, "--mmproj");
    }
  }
  if (opened.model == nullptr) KV_RETURN_IF_ERROR(load(options));
  WarnOfNoImages(why);
  return OkStatus();
}

}  // namespace

std::string KvEvictProblem(const std::string& text) {
  if (KvEvictFromName(text).has_value()) return {};
  return "must be lru, lfu or gdsf, is " + text;
}

uint64_t AvailableMemoryBytes() {
  const uint64_t limit = ContainerBytes();
  std::ifstream file("/proc/meminfo");
  std::string key;
  uint64_t kib = 0;
  while (file >> key >> kib) {
    if (key == "MemAvailable:") return std::min(limit, kib * 1024);
    file.ignore(256, '\n');
  }
  return std::min(limit, MemoryBytes());
}

Status CheckMachineHolds(const char* flag, const std::string& text, uint64_t bytes) {
  if (const uint64_t room = FreeAddressBytes(); bytes > room) {
    return InvalidArgument("{} {} is more than the {} that `ulimit -v` leaves; give less", flag,
                           text, ShownBytes(room));
  }
  if (bytes <= MemoryBytes()) return OkStatus();
  return InvalidArgument(
      "{} {} is more than the {} MiB of memory in this machine; try {}M, half of what is free",
      flag, text, MemoryBytes() >> 20, std::max<uint64_t>(1, HalfOfAvailable() >> 20));
}

void AddDevice(Options& options, std::string* name) {
  options
      .Add("--device", name,
           "Device: cpu, gpu (NVIDIA), or simulated (the GPU's code on the CPU, for tests)")
      .Type("NAME")
      .Check(DeviceProblem)
      .ShowDefault()
      .Group("Machine");
}

std::optional<gpu::DeviceKind> DeviceFromName(std::string_view name) {
  if (name == "cpu") return std::nullopt;
  return name == "gpu" ? gpu::DeviceKind::kGpu : gpu::DeviceKind::kSimulated;
}

void ModelFlags::Register(Options& options) {
  AddModelPath(options, &path, &models_dir);
  AddDevice(options, &device);
  options
      .Add("--threads", &threads,
           "Worker threads (default: the physical cores, fewer for a small model)")
      .Type("N")
      .Range(1, kMaxThreads)
      .Group("Machine");
  options.Add("--isa", &isa, ("Instruction set: " + IsaNames() + " (default: the best)").c_str())
      .Type("NAME")
      .Check(IsaProblem)
      .Group("Machine");
  options
      .Add("--cache-weights", &cache_weights,
           "Keep the repacked weights in this folder, so that the next start is faster")
      .Type("DIR")
      .Group("Machine");
  options.Add("--ctx", &context_tokens, context_help)
      .Type("N")
      .Range(least_context, kMaxContext)
      .Group("KV cache");
  options
      .Add("--kv-memory", &kv_memory,
           "KV cache size, such as 512M or 2G (default: what the contexts need, at most half of "
           "the free memory)")
      .Type("SIZE")
      .Check(ByteSizeProblem)
      .Group("KV cache");
  options
      .Add("--kv-type", &kv_type,
           "KV cache quantization: f16, int8, int4, or a mix such as k=int8,v=int4")
      .Type("TYPE")
      .Check(KvTypeProblem)
      .ShowDefault()
      .Group("KV cache");
  options.Add("--kv-evict", &kv_evict, "Eviction policy of the KV cache: lru, lfu or gdsf")
      .Type("NAME")
      .Check(KvEvictProblem)
      .ShowDefault()
      .Group("KV cache");
  options
      .Add("--kv-strategy", &kv_strategy,
           "KV allocation strategy: static, dynamic, shared or paged; the last two have prefix "
           "caching (docs/STRATEGIES.md)")
      .Type("NAME")
      .Check(StrategyProblem)
      .ShowDefault()
      .Group("KV cache");
}

Status ModelFlags::Fetch() {
  const bool is_named = !encoder_flags.path.empty();
  KV_RETURN_IF_ERROR(FetchModelToLoad(this, models_dir, !encoder_flags.off && !is_named));
  if (encoder_flags.off || !is_named) return OkStatus();
  ModelPath named = {encoder_flags.path, ""};
  KV_RETURN_IF_ERROR(
      WithPrefix(FetchModel(&named, models_dir, WithoutType::kOriginal), "--mmproj"));
  encoder_flags.path = named.quantized_from.empty() ? named.path : named.quantized_from;
  return OkStatus();
}

StatusOr<int> ApplyMachineFlags(const ModelFlags& flags) {
  if (!flags.isa.empty()) {
    const std::optional<Isa> isa = IsaFromName(flags.isa);
    if (isa.has_value()) SetActiveIsa(*isa);  // The option's check has seen that it runs here.
  }
  return flags.threads > 0 ? flags.threads : std::min(WorkerTeam::UsableCores(), kMaxThreads);
}

StatusOr<OpenedModel> OpenModel(const ModelFlags& flags, const OpenNeeds& needs) {
  KV_ASSIGN_OR_RETURN(LoadedModelOptions options, LoadOptions(flags, needs));
  OpenedModel opened;
  KV_ASSIGN_OR_RETURN(opened.source, ModelSource::Open(flags));
  const ModelSource& source = *opened.source;
  PrintWarnings(source);
  KV_RETURN_IF_ERROR(CheckLayout(source.gguf(), options, needs));
  if (flags.threads == 0) {
    options.thread_count = ThreadCountFor(WeightCountOf(source.gguf()), options.thread_count);
  }
  uint64_t weight_bytes = WeightBytesOf(source.gguf());
  const bool has_draft = !needs.draft.path.empty();
  HeadPlan head;
  if (has_draft) {
    KV_RETURN_IF_ERROR(
        WithPrefix(OpenDraft(flags, needs.draft, &opened, &options, &head), "--draft"));
    weight_bytes += WeightBytesOf((head.source ? *head.source : *opened.draft_source).gguf());
  }
  options.kv_bytes_cap =
      std::min(options.kv_bytes_cap, RoomUnderLimits(weight_bytes, needs.request_bytes));
  if (!has_draft && needs.own_head) head = PlanOwnHead(flags, needs, source, &options);
  KV_RETURN_IF_ERROR(LoadWithEncoder(flags, needs, weight_bytes, options, opened));
  const Status head_loaded = head.file == nullptr ? OkStatus() : head.Load(*opened.model);
  if (has_draft) KV_RETURN_IF_ERROR(WithPrefix(head_loaded, "--draft"));
  WarnOfNoHead(head_loaded);
  if (opened.draft_source == nullptr) return opened;
  const auto load_draft = [&](const LoadedModelOptions& connected) {
    return opened.model->LoadDraft(opened.draft_source->gguf(), connected);
  };
  KV_RETURN_IF_ERROR(
      WithPrefix(LoadFrom(*opened.draft_source, flags, options, nullptr, load_draft), "--draft"));
  return opened;
}

}  // namespace kvasir
