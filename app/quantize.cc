// kvasir quantize: a model file with its matrices in another format.
#include "hub/quantize.h"

#include <algorithm>
#include <filesystem>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/counted.h"
#include "base/json.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "cli/text_input.h"
#include "engine/perplexity.h"
#include "hub/companions.h"
#include "hub/folder_weights.h"
#include "io/terminal.h"
#include "io/whole_file.h"
#include "server/model/adapter_plan.h"
#include "server/model/head_plan.h"
#include "server/model/model_path.h"
#include "server/model/open_model.h"

namespace kvasir {
namespace {

constexpr uint32_t kCheckWindow = 512;
constexpr uint32_t kCheckRows = 256;
constexpr uint32_t kCheckLogitsRows = 64;

std::string TypeProblem(const std::string& text) {
  if (FindQuantizeType(text) != nullptr) return {};
  return "'" + text + "' is unknown; the types are " + QuantizeTypeNames();
}

// Tensors with rows of `cols` values that got `format` instead of `wanted`, the type's own.
struct Fallback {
  WeightFormat wanted = WeightFormat::kF32;
  WeightFormat format = WeightFormat::kF32;
  uint64_t cols = 0;
  uint64_t tensors = 0;
};

std::vector<Fallback> FallbacksOf(const std::vector<PlannedTensor>& plan) {
  std::vector<Fallback> fallbacks;  // Few: in the order of the first tensor of each.
  for (const PlannedTensor& planned : plan) {
    if (!planned.instead_of.has_value()) continue;
    const auto same = std::find_if(fallbacks.begin(), fallbacks.end(), [&](const Fallback& f) {
      return f.wanted == *planned.instead_of && f.format == planned.format &&
             f.cols == planned.tensor->cols();
    });
    if (same != fallbacks.end()) {
      ++same->tensors;
    } else {
      fallbacks.push_back({*planned.instead_of, planned.format, planned.tensor->cols(), 1});
    }
  }
  return fallbacks;
}

class QuantizeCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"quantize"}; }
  std::string description() const override {
    return "Quantize a model's weights and write a GGUF file";
  }

  void Register(Options& options) override {
    options.Add("IN", &in_.path, "Model in F32, F16 or BF16: a GGUF file or a hub folder")
        .Type("MODEL")
        .Required();
    options.Add("OUT", &out_, "File to write").Type("FILE").Required();
    options.Add("TYPE", &type_, ("Quantization type: " + QuantizeTypeNames()).c_str())
        .Type("TYPE")
        .Check(TypeProblem)
        .Required();
    options.Add("--check", &check_, "Print the perplexity of this text before and after")
        .Type("FILE")
        .CommandLineOnly();
    AddLora(options, in_);
    AddModelsDir(options, &flags_.models_dir);
    options.AddFlag("--force", &force_, "Replace OUT if it exists");
    options.AddFlag("--allow-requantize", &allow_requantize_,
                    "Accept matrices that are already quantized");
    options.AddFlag("--json", &json_, "Print one JSON object");
    options.Add("--threads", &flags_.threads, "Worker threads (default: the usable cores)")
        .Type("N")
        .Range(1, 1024)
        .Group("Machine");
  }

  StatusOr<int> Run() override {
    const QuantizeType& type = *FindQuantizeType(type_);  // The option's check has found it.
    std::string text;
    if (!check_.empty()) {
      KV_ASSIGN_OR_RETURN(text, ReadModelText(check_));
    }
    KV_RETURN_IF_ERROR(FetchModel(&in_, flags_.models_dir, WithoutType::kOriginal));
    KV_RETURN_IF_ERROR(RefuseOllamasAdapter(in_));
    // Even a second Ctrl-C must not end the process while a file is half written.
    CatchInterrupts(SecondInterrupt::kIsIgnored);
    const StatusOr<int> code = Convert(type, text);
    if (!code.ok() && code.status().code() == StatusCode::kCancelled) return kExitInterrupted;
    return code;
  }

 private:
  StatusOr<int> Convert(const QuantizeType& type, const std::string& text) {
    KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source,
                        OpenWhole(in_, flags_.models_dir));
    PrintWarnings(*source);
    for (const MappedFile& file : source->files()) {
      if (std::error_code absent; std::filesystem::equivalent(file.path(), out_, absent)) {
        return InvalidArgument("{}: input and output are the same file; choose another output",
                               out_);
      }
    }
    const GgufFile& gguf = source->gguf();
    KV_ASSIGN_OR_RETURN(const std::vector<PlannedTensor> plan,
                        PlanQuantization(*source, type, allow_requantize_));
    fallbacks_ = FallbacksOf(plan);
    skipped_tensor_count_ = source->skipped_tensor_count();
    const GgufOutput layout = LayOutGguf(gguf, plan, type.file_type);
    const auto existing = force_ ? WholeFile::Existing::kReplace : WholeFile::Existing::kRefuse;
    StatusOr<WholeFile> created = WholeFile::Create(out_, layout.file_bytes, existing);
    if (created.status().code() == StatusCode::kAlreadyExists) {
      return InvalidArgument("{}: exists; pass --force to replace it", out_);
    }
    KV_ASSIGN_OR_RETURN(WholeFile target, std::move(created));

    PerplexityScores before;
    if (!check_.empty()) {
      KV_ASSIGN_OR_RETURN(before, Score(in_, text, "before"));
    }
    const double start = NowSeconds();
    KV_ASSIGN_OR_RETURN(tallies_, WriteAll(*source, plan, layout, target));
    KV_RETURN_IF_ERROR(WriteHead(*source, type));
    const double seconds = NowSeconds() - start;
    PerplexityScores after;
    if (!check_.empty()) {
      KV_ASSIGN_OR_RETURN(after, Score({out_, ""}, text, "after"));
    }
    json_ ? PrintJson(type, gguf, layout, seconds, before, after)
          : PrintText(type, gguf, layout, seconds, before, after);
    return kExitOk;
  }

  StatusOr<QuantizeTallies> WriteAll(const ModelSource& source,
                                     const std::vector<PlannedTensor>& plan,
                                     const GgufOutput& layout, WholeFile& target) const {
    KV_ASSIGN_OR_RETURN(const int threads, ApplyMachineFlags(flags_));
    ProgressBar bar("quantizing");
    return WriteQuantized(source, plan, layout, target, threads, QuantizeError::kMeasure,
                          [&](double share) {
                            bar.Update(share);
                            return !Interrupted().load();
                          });
  }

  // The model works without its head, so only Ctrl-C is an error.
  Status WriteHead(const ModelSource& source, const QuantizeType& type) {
    KV_ASSIGN_OR_RETURN(const int threads, ApplyMachineFlags(flags_));
    const StatusOr<HeadPlan> head = HeadPlan::Find(in_, source, nullptr, /*context_tokens=*/0);
    if (head.ok() && (head->file == nullptr || head->own_source == nullptr)) return OkStatus();
    const Status written =
        !head.ok() ? head.status()
                   : QuantizeHead(*head->source, source, type, HeadPathBeside(out_), threads,
                                  [](double) { return !Interrupted().load(); });
    if (written.code() == StatusCode::kCancelled) return written;
    if (!written.ok()) {
      LogLine(fmt::format("warning: the MTP head is left out: {}", MessageOf(written)));
      return OkStatus();
    }
    head_path_ = HeadPathBeside(out_);
    return OkStatus();
  }

  StatusOr<PerplexityScores> Score(const ModelPath& path, const std::string& text,
                                   const char* when) const {
    ModelFlags flags = flags_;
    static_cast<ModelPath&>(flags) = path;
    flags.device = "cpu";
    flags.context_tokens = kCheckWindow;
    OpenNeeds needs;
    needs.max_rows = kCheckRows;
    needs.max_logits_rows = kCheckLogitsRows;
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModel(flags, needs));
    LoadedModel& model = *opened.model;
    const Tokenizer& tokenizer = model.text().tokenizer();
    EncodeOptions options;
    options.add_bos = false;  // Every window gets its own.
    const std::vector<TokenId> tokens = tokenizer.Encode(text, options);
    if (tokens.size() < 3) {
      return InvalidArgument("{}: is too short: {}, at least 3 are needed", InputName(check_),
                             Counted(tokens.size(), "token"));
    }
    const std::optional<TokenId> bos = tokenizer.adds_bos() ? tokenizer.bos() : std::nullopt;
    PerplexityMeter meter({{&model.runner(), &model.kv()}}, model.team());
    ProgressBar bar(fmt::format("perplexity {}", when));
    KV_RETURN_IF_ERROR(meter.Score(tokens, bos, kCheckWindow, [&](size_t scored) {
      bar.Update(static_cast<double>(scored) / static_cast<double>(tokens.size()));
      return !Interrupted().load();
    }));
    return meter.scores().front();
  }

  void PrintText(const QuantizeType& type, const GgufFile& from, const GgufOutput& to,
                 double seconds, const PerplexityScores& before,
                 const PerplexityScores& after) const {
    constexpr double kMb = 1e6;
    PrintOut("{}: {}, {:.1f} MB of {:.1f} MB, {:.1f} s\n", out_, type.name,
             static_cast<double>(to.file_bytes) / kMb, static_cast<double>(from.file_bytes()) / kMb,
             seconds);
    for (size_t f = 0; f < tallies_.size(); ++f) {
      const QuantizeTally& tally = tallies_[f];
      if (tally.tensors == 0) continue;
      PrintOut("  {:<7} {:>4} tensors {:>9.1f} MB", TraitsOf(static_cast<WeightFormat>(f)).name,
               tally.tensors, static_cast<double>(tally.bytes) / kMb);
      if (tally.squares > 0) PrintOut("  error {:.3f} %", tally.relative_error() * 100);
      PrintOut("\n");
    }
    for (const Fallback& fallback : fallbacks_) {
      PrintOut(
          "  {} instead of {} for {} tensor{}: rows of {} are not a whole number of blocks of {}\n",
          TraitsOf(fallback.format).name, TraitsOf(fallback.wanted).name, fallback.tensors,
          fallback.tensors == 1 ? "" : "s", fallback.cols, TraitsOf(fallback.wanted).block_values);
    }
    if (skipped_tensor_count_ > 0) {
      PrintOut("  left out {} that text does not need\n", Counted(skipped_tensor_count_, "tensor"));
    }
    if (!head_path_.empty()) PrintOut("{}: the MTP head; keep it beside the model\n", head_path_);
    if (check_.empty()) return;
    PrintOut("perplexity {:.4f} +- {:.4f} before, {:.4f} +- {:.4f} after ({:+.2f} %), {} tokens\n",
             before.perplexity(), before.standard_error(), after.perplexity(),
             after.standard_error(), (after.perplexity() / before.perplexity() - 1) * 100,
             after.nll.count());
  }

  void PrintJson(const QuantizeType& type, const GgufFile& from, const GgufOutput& to,
                 double seconds, const PerplexityScores& before,
                 const PerplexityScores& after) const {
    Json json;
    json["model"] = out_;
    json["type"] = std::string(type.name);
    json["bytes"] = to.file_bytes;
    json["bytes_before"] = from.file_bytes();
    json["seconds"] = seconds;
    json["formats"] = Json::object();
    for (size_t f = 0; f < tallies_.size(); ++f) {
      const QuantizeTally& tally = tallies_[f];
      if (tally.tensors == 0) continue;
      json["formats"][std::string(TraitsOf(static_cast<WeightFormat>(f)).name)] = {
          {"tensors", tally.tensors},
          {"bytes", tally.bytes},
          {"relative_error", tally.relative_error()}};
    }
    json["skipped_tensors"] = skipped_tensor_count_;
    if (!head_path_.empty()) json["mtp_head"] = head_path_;
    json["fallbacks"] = Json::array();
    for (const Fallback& fallback : fallbacks_) {
      json["fallbacks"].push_back({{"wanted", std::string(TraitsOf(fallback.wanted).name)},
                                   {"format", std::string(TraitsOf(fallback.format).name)},
                                   {"row_values", fallback.cols},
                                   {"tensors", fallback.tensors}});
    }
    if (!check_.empty()) {
      json["perplexity_before"] = before.perplexity();
      json["stderr_before"] = before.standard_error();
      json["perplexity_after"] = after.perplexity();
      json["stderr_after"] = after.standard_error();
      json["tokens"] = after.nll.count();
    }
    PrintOut("{}\n", DumpJson(json));
  }

  ModelFlags flags_;
  ModelPath in_;
  std::string out_;
  std::string head_path_;  // Empty unless a head was written.
  std::string type_;
  std::string check_;
  bool force_ = false;
  bool allow_requantize_ = false;
  bool json_ = false;
  std::vector<Fallback> fallbacks_;
  QuantizeTallies tallies_{};
  uint32_t skipped_tensor_count_ = 0;
};

}  // namespace

std::unique_ptr<Command> MakeQuantizeCommand() { return std::make_unique<QuantizeCommand>(); }

}  // namespace kvasir
