// kvasir inspect: what is in a model file.
#include <unistd.h>

#include <memory>
#include <string>
#include <utility>

#include "base/byte_size.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "engine/loading/text_model.h"
#include "gguf/file.h"
#include "hub/model_source.h"
#include "io/terminal.h"
#include "model/config/report.h"
#include "server/model/model_headers.h"
#include "server/model/model_room.h"
#include "server/model/model_templates.h"
#include "server/model/model_text.h"
#include "server/server_config.h"
#include "text/chat/chat_template.h"
#include "text/chat/template_choice.h"

namespace kvasir {
namespace {

class InspectCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"inspect"}; }
  std::string description() const override {
    return "Show what is in a model file, and what of it this build can use (also: show)";
  }

  void Register(Options& options) override {
    AddModelPath(options, &model_.path, &models_dir_);
    AddFast(options, &fast_);
    AddKvType(options, &kv_type_);
    encoder_.off = false;
    AddEncoderOptions(options, encoder_);
    AddDevice(options, &device_);
    AddAvailableMemory(options, &available_memory_);
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_ASSIGN_OR_RETURN(const OutlinedModel outlined, Outline());
    model_ = outlined.model;
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(model_));
    PrintWarnings(*source);
    const StatusOr<ModelReport> report = Report(*source);
    if (!report.ok()) return source->Explain(report.status());
    const bool for_terminal = IsTerminal(STDOUT_FILENO);
    PrintOut("{}", json_ ? RenderJson(*report) + "\n" : RenderText(*report, for_terminal));
    const std::string& problem =
        report->model_problem.empty() ? report->tokenizer_problem : report->model_problem;
    if (problem.empty()) return kExitOk;
    const bool is_too_large = report->config.has_value() && !report->model_problem.empty();
    const char* reason = is_too_large ? "" : "this build cannot use it: ";
    PrintError("kvasir: {}\n", MessageOf(source->Explain(Unimplemented("{}{}", reason, problem))));
    return kExitFailure;
  }

 private:
  // The model that `kvasir serve` would load.
  StatusOr<OutlinedModel> Outline() const {
    const Companions with = {.encoder = !encoder_.off && encoder_.path.empty(), .head = true};
    const WithoutType without_type = fast_ ? WithoutType::kFast : WithoutType::kQuantized;
    KV_ASSIGN_OR_RETURN(OutlinedModel outlined,
                        FetchHeaders(model_.path, models_dir_, without_type, with));
    if (!fast_ || !IsFolder(model_.path)) return outlined;
    // A server would quantize the folder. The plan needs only the headers of that copy.
    outlined.outline = std::make_unique<ModelOutline>();
    ModelPath& model = outlined.model;
    const StatusOr<std::string> copy =
        outlined.outline->AddQuantized(model.path, *FindQuantizeType("R8"));
    // A folder that cannot be quantized says why when it is opened.
    if (copy.ok()) model.quantized_from = std::exchange(model.path, *copy);
    return outlined;
  }

  static void AddDefaults(const TextModel& text, TokenizerReport& report) {
    const Tokenizer& tokenizer = text.tokenizer();
    if (tokenizer.adds_bos()) report.first_id = Index(*tokenizer.bos());
    for (const TokenId id : tokenizer.end_of_generation()) report.end_ids.push_back(Index(id));
    const SamplingOptions& sampling = text.sampling();
    report.sampling = {{"temperature", sampling.temperature},
                       {"top_k", static_cast<float>(sampling.top_k)},
                       {"top_p", sampling.top_p},
                       {"min_p", sampling.min_p},
                       {"repetition_penalty", sampling.repetition_penalty}};
  }

  FitReport FitOf(const StatusOr<PlannedModel>& planned, const ModelReport& report) const {
    if (!planned.ok()) return {std::string(MessageOf(planned.status()))};
    const MemoryPlan& plan = planned->plan;
    if (plan.missing_bytes() != 0) {
      // Rounded up, so that a user who provides this amount has enough.
      constexpr uint64_t kMiB = 1 << 20;
      const uint64_t needed_bytes = (plan.total_bytes() + kMiB - 1) / kMiB * kMiB;
      return {fmt::format("it needs at least {}, but only {} are available",
                          ShownBytes(needed_bytes), ShownBytes(plan.room_bytes))};
    }
    if (planned->context_tokens == 0) return {"the weights leave no room for the KV cache"};
    // --available-memory may ask about a larger machine.
    if (!report.model_problem.empty() && available_memory_.empty()) return {report.model_problem};
    return {"", planned->context_tokens, plan.maps_experts};
  }

  // The plan of `kvasir serve` with these options, and otherwise its defaults.
  void AddMemoryPlan(const ModelSource& source, ModelReport& report) const {
    ModelFlags flags;
    static_cast<ModelPath&>(flags) = model_;
    flags.available_memory = available_memory_;
    flags.device = device_;
    flags.fast = fast_;
    flags.kv_type = kv_type_;
    flags.encoder_flags = encoder_;
    const StatusOr<PlannedModel> planned =
        PlanModel(flags, ServerConfig().Needs(/*has_parent=*/false), source);
    report.fit = FitOf(planned, report);
    if (!planned.ok()) return;
    const MemoryPlan& plan = planned->plan;
    report.device = planned->device.Text();
    report.memory_plan = plan.Text();
    for (const MemoryPlan::Part& part : plan.parts()) report.memory_bytes[part.key] = part.bytes;
    report.memory_bytes["total_bytes"] = plan.total_bytes();
    const uint64_t saving_bytes = plan.compact_saving_bytes;
    report.memory_bytes["compact_saving_bytes"] = saving_bytes;
    if (saving_bytes != 0) {
      ReportAsCompact(source.gguf(), report);
      report.memory_plan +=
          fmt::format("; IQ1, IQ2 and IQ3 stay compact, which saves {}", ShownBytes(saving_bytes));
    }
    const uint64_t disk_bytes =
        plan.maps_experts
            ? Weights::Outline(source.gguf(), *report.config).packed_bytes() - saving_bytes
            : 0;
    report.memory_bytes["disk_bytes"] = disk_bytes;
    if (disk_bytes == 0) return;
    report.memory_plan +=
        fmt::format("; experts are mapped, with {} of disk space", ShownBytes(disk_bytes));
  }

  void AddTemplateChoice(const GgufFile& gguf, ModelReport& report) const {
    const StatusOr<ModelTemplates> chosen = PreviewTemplates(gguf, model_.preset, "");
    report.template_problem = MessageOf(chosen.ok() ? chosen->problem : chosen.status());
    if (!chosen.ok()) return;
    report.template_choice = chosen->choice;
    if (!chosen->chat.has_value()) return;
    report.template_problem = MessageOf(CheckShowsQuestion(*chosen->chat));
    report.chat_template = chosen->chat->source();
    report.tool_arguments = NameOf(chosen->chat->tool_argument_form());
  }

  StatusOr<ModelReport> Report(const ModelSource& source) const {
    const GgufFile& gguf = source.gguf();
    KV_ASSIGN_OR_RETURN(ModelReport report, BuildModelReport(gguf));
    report.skipped_tensor_count = source.skipped_tensor_count();
    if (report.config.has_value()) report.model_problem = MessageOf(CheckRoomFor(source));
    const StatusOr<std::optional<EncoderPlan>> planned =
        PlanEncoder(encoder_, model_, source, /*workers=*/1);
    report.encoder_problem = MessageOf(planned.status());
    if (const std::optional<EncoderPlan> plan = planned.value_or(std::nullopt)) {
      report.encoder = {plan->family, plan->layer_count, plan->max_rows, plan->bytes};
    }
    if (report.tokenizer.has_value()) {
      const auto text = TextModel::Load(gguf);
      if (text.ok()) {
        if (!report.text_encoder.has_value()) AddDefaults(**text, *report.tokenizer);
      } else {
        report.tokenizer_problem = MessageOf(text.status());
      }
    }
    if (report.tokenizer.has_value()) AddTemplateChoice(gguf, report);
    if (report.has_model()) AddMemoryPlan(source, report);
    return report;
  }

  ModelPath model_;
  EncoderFlags encoder_;
  std::string models_dir_;
  std::string available_memory_;
  std::string device_;
  std::string kv_type_;
  bool fast_ = false;
  bool json_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeInspectCommand() { return std::make_unique<InspectCommand>(); }

}  // namespace kvasir
