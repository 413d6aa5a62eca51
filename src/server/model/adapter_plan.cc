#include "server/model/adapter_plan.h"

#include <algorithm>
#include <utility>

#include "hub/companions.h"
#include "hub/gguf_adapter.h"
#include "hub/peft_adapter.h"
#include "hub/quantized_copy.h"
#include "io/log.h"
#include "model/encoder/text_settings.h"
#include "text/chat/chat_template.h"

namespace kvasir {

StatusOr<AdapterPlan> AdapterPlan::Outline(const ModelFlags& flags, const ModelSource& base) {
  const std::vector<AdapterPath>& paths = flags.adapters.fetched;
  AdapterPlan plan;
  if (paths.empty()) return plan;
  if (const bool is_encoder = IsTextEncoder(base.gguf()); is_encoder || flags.gpu().has_value()) {
    return Unimplemented("{}: {} cannot apply an adapter per request; {}", paths.front().Shown(),
                         is_encoder ? "an encoder" : "a GPU", kMergeAdvice);
  }
  StatusOr<ModelConfig> config = ReadModelConfig(base.gguf());
  if (!config.ok()) return WithPrefix(config.status(), flags.shown());
  plan.config_ = *std::move(config);
  plan.flags_ = flags.adapters;
  for (const AdapterPath& path : paths) {
    const auto id = static_cast<uint32_t>(plan.adapters_.size());
    plan.adapters_.push_back({id, path.name, path.typed, path.is_default, {}, {}, path.scale});
    plan.adapters_.back().problem = path.problem;
  }
  plan.sources_.resize(paths.size());
  plan.warnings_.resize(paths.size());
  plan.texts_.resize(paths.size());
  const Weights outline = Weights::Outline(base.gguf(), plan.config_);
  KV_RETURN_IF_ERROR(
      plan.ForEach([&](Adapter& one) { return plan.ReadHeader(one, base, outline); }));
  return plan;
}

StatusOr<AdapterPlan> AdapterPlan::Open(const ModelFlags& flags, const ModelSource& base) {
  if (flags.adapters.fetched.empty()) KV_RETURN_IF_ERROR(RefuseOllamasAdapter(flags));
  KV_ASSIGN_OR_RETURN(AdapterPlan plan, Outline(flags, base));
  StatusOr<std::unique_ptr<ModelSource>> original = std::unique_ptr<ModelSource>();
  if (!plan.adapters_.empty() && !flags.quantized_from.empty())
    original = ModelSource::Open(flags.quantized_from);
  const ModelSource* reference = original.ok() ? original->get() : nullptr;
  if (const std::string source = QuantizedCopy::FolderOf(flags.path);
      reference == nullptr && !source.empty() && !IsLanguageGguf(source))
    reference = &base;
  KV_RETURN_IF_ERROR(plan.ForEach([&](Adapter& one) { return plan.CheckCopies(one, reference); }));
  for (const Adapter& one : plan.adapters_) {
    if (original.ok() || reference != &base || !plan.sources_[one.id].has_copies) continue;
    plan.warnings_[one.id].push_back(
        fmt::format("its embedding or head was compared only with the quantized base: {}",
                    MessageOf(original.status())));
  }
  KV_RETURN_IF_ERROR(plan.ForEach(
      [&](Adapter& one) { return plan.ReadTextFiles(one, base.gguf(), flags.preset); }));
  return plan;
}

Status AdapterPlan::ForEach(const std::function<Status(Adapter&)>& step) {
  for (Adapter& adapter : adapters_) {
    if (adapter.problem.empty()) KV_RETURN_IF_ERROR(Settle(adapter, step(adapter)));
  }
  return OkStatus();
}

Status AdapterPlan::Settle(Adapter& adapter, const Status& status) {
  if (!flags_.fail_alone) return WithPrefix(status, flags_.fetched[adapter.id].Shown());
  adapter.problem = MessageOf(status);
  return OkStatus();
}

Status AdapterPlan::ReadHeader(Adapter& adapter, const ModelSource& base, const Weights& outline) {
  const AdapterPath& path = flags_.fetched[adapter.id];
  KV_ASSIGN_OR_RETURN(AdapterSource source,
                      path.is_folder ? ReadPeftAdapter(path.path, base, warnings_[adapter.id])
                                     : ReadGgufAdapter(path.path, base.gguf()));
  KV_ASSIGN_OR_RETURN(const AdapterWeights::Size size,
                      AdapterWeights::Measure(source, config_, outline));
  bytes_ += size.bytes;
  max_padded_rank_ = std::max(max_padded_rank_, size.max_padded_rank);
  adapter.invocation = source.invocation;
  sources_[adapter.id] = std::move(source);
  return OkStatus();
}

// Quantization hides small changes, so the adapter's copies are compared with the unquantized folder.
// Without it, `original` is Kvasir's copy of that folder, whose rounding can be repeated.
Status AdapterPlan::CheckCopies(const Adapter& adapter, const ModelSource* original) {
  const AdapterPath& path = flags_.fetched[adapter.id];
  if (original == nullptr || !path.is_folder) return sources_[adapter.id].check_copies();
  std::vector<std::string>& warnings = warnings_[adapter.id];
  warnings.clear();  // Reading repeats them.
  KV_ASSIGN_OR_RETURN(const AdapterSource source,
                      ReadPeftAdapter(path.path, *original, warnings, /*is_own_rounding=*/true));
  return source.check_copies();
}

Status AdapterPlan::ReadTextFiles(Adapter& adapter, const GgufFile& base,
                                  const ModelPreset& preset) {
  constexpr uint64_t kTokenizerBytesPerToken = 200;  // An estimate, with the trie for grammars.
  const AdapterPath& path = flags_.fetched[adapter.id];
  if (!path.is_folder) return OkStatus();
  KV_ASSIGN_OR_RETURN(AdapterTextFiles files,
                      AdapterTextFiles::Read(path.path, adapter.is_activated()));
  const std::string kind = adapter.is_activated() ? "activated " : "plain ";
  std::string listing = kind;
  for (const auto& [name, content] : files.contents)
    listing.append(name).append(ToHex(DigestOfText(content)));
  const BlockHash of_files = DigestOfText(listing);
  if (const auto known = text_digests_.find(of_files); known != text_digests_.end()) {
    adapter.text_digest = known->second;
    return OkStatus();
  }
  KV_ASSIGN_OR_RETURN(
      AdapterText text,
      ReadAdapterText(std::move(files), base, !preset.go_template.empty(), warnings_[adapter.id]));
  if (!text.changes_nothing()) {
    // An empty generation_config.json leaves no key, but still replaces the base's.
    adapter.text_digest = fmt::format("{}{} {}", kind, text.sampling_keys.has_value(),
                                      ToHex(DigestOfText(*text.header)));
    const auto [shared, is_new] =
        shared_texts_.emplace(adapter.text_digest, SharedText{std::move(text)});
    if (is_new && shared->second.read.tokenizer.has_value())
      bytes_ += kTokenizerBytesPerToken * config_.vocab_size;
  }
  text_digests_[of_files] = adapter.text_digest;
  return OkStatus();
}

void AdapterPlan::AddNeeds(uint32_t max_rows, MemoryNeeds& needs) const {
  if (adapters_.empty()) return;
  needs.adapter_bytes = bytes_;
  needs.working_bytes += CpuAdapters::ScratchBytes(
      config_, std::max(max_rows, needs.long_step_rows), max_padded_rank_);
}

Status AdapterPlan::ReadDigests() {
  return ForEach([this](Adapter& adapter) -> Status {
    KV_ASSIGN_OR_RETURN(adapter.digest, AdapterWeights::DigestOfSource(sources_[adapter.id]));
    return OkStatus();
  });
}

Status AdapterPlan::LoadOne(Adapter& adapter, LoadedModel& model) {
  if (!adapter.text_digest.empty()) {
    auto& [read, loaded] = shared_texts_.at(adapter.text_digest);
    // A template that was unusable at the start is no damage: completions and --chat-template work.
    if (const std::string& first_tag = flags_.fetched[adapter.id].tag;
        !first_tag.empty() && read.chat_template.has_value()) {
      const Status parsed =
          read.chat_template->empty()
              ? InvalidArgument("is empty")
              : ChatTemplate::Parse(std::string(*read.chat_template), "", "").status();
      if (!parsed.ok()) {
        KV_ASSIGN_OR_RETURN(adapter.digest, AdapterWeights::DigestOfSource(sources_[adapter.id]));
        if (adapter.Tag() != first_tag) return WithPrefix(parsed, "its chat template");
      }
    }
    const TextModel::Changes changes = {read.tokenizer ? &*read.tokenizer : nullptr,
                                        read.chat_template,
                                        read.sampling_keys ? &*read.sampling_keys : nullptr};
    if (loaded == nullptr) {
      KV_ASSIGN_OR_RETURN(loaded, model.text().With(changes, model.file()));
    }
    texts_[adapter.id] = loaded;
  }
  KV_RETURN_IF_ERROR(model.LoadAdapter(std::exchange(sources_[adapter.id], {})));
  adapter.digest = model.adapters().back().digest();
  return OkStatus();
}

Status AdapterPlan::Load(LoadedModel& model) {
  for (Adapter& adapter : adapters_) {
    const std::string shown = flags_.fetched[adapter.id].Shown();
    for (const std::string& warning : warnings_[adapter.id])
      LogLine(fmt::format("warning: {}: {}", shown, warning));
    if (adapter.problem.empty()) KV_RETURN_IF_ERROR(Settle(adapter, LoadOne(adapter, model)));
    if (adapter.problem.empty()) continue;
    // The model has taken the factors, so it is the runner that lacks memory.
    if (model.adapters().size() > adapter.id)
      return ResourceExhausted("{}: {}", shown, adapter.problem);
    LogLine(fmt::format("warning: {}: {}; requests for this adapter will fail", shown,
                        adapter.problem));
    KV_RETURN_IF_ERROR(model.LoadAdapter({}));
  }
  return OkStatus();
}

Status CheckOllamasAdapter(const ModelPreset& preset, const ModelSource& base) {
  if (preset.adapter.empty()) return OkStatus();
  ModelFlags flags;
  flags.adapters.fetched = {{.name = "", .typed = "its ADAPTER", .path = preset.adapter}};
  return AdapterPlan::Outline(flags, base).status();
}

Status RefuseOllamasAdapter(const ModelPath& model) {
  if (model.preset.adapter.empty()) return OkStatus();
  return Unimplemented(
      "{}: has an ADAPTER, which only serve, run, chat and logits can apply; name its base",
      model.shown());
}

}  // namespace kvasir
