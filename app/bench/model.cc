// kvasir bench model: prefill and decode speed of one model, beside what the machine could do.
#include <algorithm>
#include <nlohmann/json.hpp>
#include <optional>
#include <string>
#include <vector>

#include "base/counted.h"
#include "base/json.h"
#include "bench/gpu_limits.h"
#include "bench/guessing.h"
#include "bench/kv_types.h"
#include "bench/load.h"
#include "bench/machine_limits.h"
#include "bench/timing.h"
#include "cli/command.h"
#include "cli/model_options.h"
#include "cli/output.h"
#include "gguf/file.h"
#include "io/terminal.h"
#include "kernels/simd/isa.h"
#include "server/flags/option_values.h"
#include "server/model/model_path.h"
#include "server/model/open_model.h"

namespace kvasir {
namespace {

struct PrefillResult {
  Timing timing;
  double tok_s = 0.0;
  double gmac_s = 0.0;
  double depth_cost = 0.0;  // BenchLoad
  StepProfile profile;      // Where the time of one prefill went.
};

struct DecodeResult {
  uint32_t batch = 0;
  Timing step;
  double tok_s = 0.0;
  StepCounters counters;  // Summed over the measured steps.
  double gb_s = 0.0;
  double read_gb_s = 0.0;  // The memory's limit, measured in turns with these steps.
  double gmac_s = 0.0;
  StepProfile profile;
};

// The head is left out, because a prompt uses it for one token only.
WeightMix MixOfLayers(const GgufFile& gguf) {
  WeightMix mix;
  for (const GgufTensor& tensor : gguf.tensors()) {
    if (!tensor.name.starts_with("blk.") || !IsQuantized(tensor.format)) continue;
    const WeightFormatTraits& traits = TraitsOf(tensor.format);
    mix[tensor.format] += tensor.bytes.size() / traits.block_bytes * traits.block_values;
  }
  return mix;
}

class BenchModelCommand : public Command {
 public:
  std::vector<std::string> path() const override { return {"bench", "model"}; }
  std::string description() const override {
    return "Measure prefill and decode speed, and their share of the machine's limits";
  }
  std::vector<std::string> usual_options() const override {
    return {"--prefill", "--decode", "--batch", "--context", "--threads", "--json"};
  }

  void Register(Options& options) override {
    AddModelOptions(options, flags_);
    options.Add("-p,--prefill", &prefill_tokens_, "Prompt tokens of the prefill measurement")
        .Type("N")
        .Range(1u, kMaxContext)
        .ShowDefault();
    options.Add("-n,--decode", &decode_steps_, "Decode steps of each measurement")
        .Type("N")
        .Range(1u, kMaxContext)
        .ShowDefault();
    options.Add("-b,--batch", &batches_, "Batch sizes, such as 1,8,32")
        .Type("LIST")
        .Check(ParseProblem<ParseCounts>)
        .ShowDefault();
    options.Add("--context", &context_, "Tokens in each sequence before decoding")
        .Type("N")
        .Range(1u, kMaxContext)
        .ShowDefault();
    options.Add("-r,--repeat", &repeats_, "Repetitions; medians are reported")
        .Type("N")
        .Range(1, 1000)
        .ShowDefault();
    options
        .Add("--shared-prefix", &shared_prefix_,
             "Tokens before --context that all sequences have in common")
        .Type("N")
        .Range(0u, kMaxContext)
        .ShowDefault();
    options.Add("--prefill-depth", &prefill_depth_, "Cached tokens before the measured prompt")
        .Type("N")
        .Range(0u, kMaxContext)
        .ShowDefault();
    options
        .Add("--kv-types", &compared_types_,
             "Only compare decoding with these KV types, such as f16,int8,int4")
        .Type("LIST")
        .Check(ParseProblem<ParseKvTypeList>);
    options.AddFlag("--guessing", &guessing_,
                    "Only measure speculative decoding: verifying 1 to 16 tokens, and drafting "
                    "with an MTP head");
    options
        .Add("--draft", &draft_.path,
             "With --guessing: use this Gemma 4 assistant instead of the model's MTP head")
        .Type("MODEL");
    options.AddFlag("--breakdown", &breakdown_, "Show where the time of a step goes");
    options.AddFlag("--json", &json_, "Print one JSON object");
  }

  StatusOr<int> Run() override {
    KV_RETURN_IF_ERROR(FetchModelToLoad(flags_));
    if (!compared_types_.empty()) return RunKvTypes();
    if (guessing_) return RunGuessing();
    if (!draft_.path.empty()) return InvalidArgument("--draft needs --guessing");
    KV_ASSIGN_OR_RETURN(const std::vector<uint32_t> batches, ParseCounts(batches_));
    const uint32_t largest = *std::max_element(batches.begin(), batches.end());
    if (largest > kMaxBatch) return InvalidArgument("-b: at most {} sequences", kMaxBatch);
    OpenNeeds needs;
    needs.max_sequences = largest;
    KV_RETURN_IF_ERROR(AskForContext(&needs));
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModel(flags_, needs));
    LoadedModel& model = *opened.model;
    if (breakdown_ && model.cpu_runner() == nullptr) {
      return InvalidArgument("--breakdown works on the CPU only; leave it or --device out");
    }
    const WeightMix mix = MixOfLayers(model.file());
    const size_t step_bytes = model.weights().step_bytes();
    if (model.gpu() != nullptr) {
      KV_ASSIGN_OR_RETURN(limits_, MeasureGpuLimits(*model.gpu(), step_bytes));
    } else {
      limits_ = MeasurePeaks(model.team(), mix);
      KV_ASSIGN_OR_RETURN(probe_, MemoryProbe::Create(step_bytes));
    }
    multiplies_floats_ = mix.empty();
    KV_ASSIGN_OR_RETURN(const PrefillResult prefill, MeasurePrefill(model));
    std::vector<DecodeResult> decode;
    for (const uint32_t batch : batches) {
      KV_ASSIGN_OR_RETURN(const DecodeResult result, MeasureDecode(model, batch));
      decode.push_back(result);
    }
    if (model.gpu() == nullptr) {
      // Another program may have disturbed the first measurement, which would make the shares too high.
      const MachineLimits again = MeasurePeaks(model.team(), mix);
      limits_.read_gb_s = decode.front().read_gb_s;
      limits_.int8_gmac_s = std::max(limits_.int8_gmac_s, again.int8_gmac_s);
      limits_.fp32_gmac_s = std::max(limits_.fp32_gmac_s, again.fp32_gmac_s);
    }
    json_ ? PrintJson(model, prefill, decode) : PrintTable(model, prefill, decode);
    return kExitOk;
  }

 private:
  static constexpr uint32_t kMaxBatch = 512;

  // The context that the measurements need, and which options ask for that much.
  Status AskForContext(OpenNeeds* needs) const {
    const uint64_t prefill = uint64_t{prefill_depth_} + prefill_tokens_;
    const uint64_t decode = uint64_t{shared_prefix_} + context_ +
                            uint64_t{decode_steps_} * static_cast<uint64_t>(repeats_);
    std::string advice;
    if (prefill >= decode) {
      advice = fmt::format("lower -p {}", prefill_tokens_);
      if (prefill_depth_ > 0) advice += fmt::format(" or --prefill-depth {}", prefill_depth_);
    } else {
      advice = "lower ";
      if (shared_prefix_ > 0) advice += fmt::format("--shared-prefix {}, ", shared_prefix_);
      advice += fmt::format("--context {}, -n {} or -r {}", context_, decode_steps_, repeats_);
    }
    const uint64_t tokens = std::max(prefill, decode) + 2;
    if (tokens > kMaxContext) {
      return InvalidArgument("a context of {} tokens is more than any model's {}; {}", tokens,
                             kMaxContext, advice);
    }
    needs->context_tokens = static_cast<uint32_t>(tokens);
    needs->context_advice = advice;
    return OkStatus();
  }

  StatusOr<int> RunKvTypes() const {
    if (decode_steps_ < 2) return InvalidArgument("-n: --kv-types needs at least 2 steps");
    KV_ASSIGN_OR_RETURN(const std::vector<KvTypes> types, ParseKvTypeList(compared_types_));
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModel(flags_, OpenNeeds()));
    const KvTypeLoad load{context_, decode_steps_, repeats_};
    KV_ASSIGN_OR_RETURN(const std::vector<KvTypeSpeed> speeds,
                        CompareKvTypes(*opened.model, types, load));
    if (json_) {
      PrintOut("{}\n", KvTypeSpeedsJson(speeds, load));
    } else {
      PrintKvTypeSpeeds(speeds, load);
    }
    return kExitOk;
  }

  StatusOr<int> RunGuessing() {
    if (flags_.gpu().has_value()) return InvalidArgument("--guessing works on the CPU only");
    if (!draft_.path.empty()) KV_RETURN_IF_ERROR(FetchModelToLoad(&draft_, flags_.models_dir));
    const GuessingLoad load{prefill_tokens_, context_, repeats_};
    OpenNeeds needs;
    needs.max_sequences = 2;
    needs.max_logits_rows = kCheckedRows.back();
    needs.context_tokens = static_cast<uint32_t>(load.longest_sequence());
    needs.context_advice = "lower -p, --context or -r";
    needs.draft = draft_;
    needs.own_head = true;
    KV_ASSIGN_OR_RETURN(const OpenedModel opened, OpenModel(flags_, needs));
    KV_ASSIGN_OR_RETURN(const GuessingCosts costs, MeasureGuessing(*opened.model, load));
    const Json json = GuessingJson(*opened.model, costs);
    json_ ? PrintOut("{}\n", DumpJson(json, 1)) : PrintGuessing(json);
    return kExitOk;
  }

  // A step's bounds are its bytes at the memory's speed, and its products at the speed of a prompt.
  Json GuessingJson(const LoadedModel& model, const GuessingCosts& costs) const {
    const double row_s =
        NeededMacs(model, context_, 1) / NeededMacs(model, 0, prefill_tokens_) * costs.prompt_s;
    const double plain_s = costs.steps.front().seconds;
    Json json = {{"model", flags_.path}, {"isa", std::string(IsaName(ActiveIsa()))}};
    for (size_t i = 0; i < kCheckedRows.size(); ++i) {
      const GuessingCosts::Step& step = costs.steps[i];
      const double memory_s = step.bytes / costs.read_gb_s * 1e-9;
      const double products_s = kCheckedRows[i] * row_s;
      json["steps"].push_back({{"rows", kCheckedRows[i]},
                               {"step_ms", step.seconds * 1e3},
                               {"plain_steps", step.seconds / plain_s},
                               {"memory_ms", memory_s * 1e3},
                               {"products_ms", products_s * 1e3},
                               {"over_bound", step.seconds / std::max(memory_s, products_s)}});
    }
    if (!costs.head.has_value()) return json;
    json["head"] = {{"three_guesses", costs.head->guesses_s / plain_s},
                    {"with_check", (costs.head->guesses_s + costs.head->check_s) / plain_s},
                    {"prompt", costs.head->prompt_s / costs.prompt_s}};
    return json;
  }

  static void PrintGuessing(const Json& json) {
    const auto number = [](const Json& object, const char* key) {
      return object[key].get<double>();
    };
    PrintOut("rows   step ms decode steps  memory ms    matmul ms  step / larger bound\n");
    for (const Json& step : json["steps"]) {
      PrintOut("{:>4.0f}{:>10.2f}{:>13.2f}{:>11.2f}{:>13.2f}{:>21.2f}\n", number(step, "rows"),
               number(step, "step_ms"), number(step, "plain_steps"), number(step, "memory_ms"),
               number(step, "products_ms"), number(step, "over_bound"));
    }
    if (!json.contains("head")) return;
    const Json& head = json["head"];
    PrintOut(
        "\nMTP head: drafting three tokens costs {:.2f} decode steps, and {:.2f} with "
        "verification; prefill takes {:+.1f} %\n",
        number(head, "three_guesses"), number(head, "with_check"),
        100 * (number(head, "prompt") - 1));
  }

  StatusOr<PrefillResult> MeasurePrefill(LoadedModel& model) const {
    PrefillResult result;
    std::vector<double> seconds;
    BenchLoad load(model, model.runner(), model.kv(), 0);
    for (int round = 0; round <= repeats_; ++round) {
      if (breakdown_ && round > 0) model.cpu_runner()->set_profile(&result.profile);
      KV_ASSIGN_OR_RETURN(const double took, load.Prefill(prefill_depth_, prefill_tokens_));
      if (round > 0) seconds.push_back(took);  // The first one warms up.
      if (breakdown_) model.cpu_runner()->set_profile(nullptr);
    }
    result.depth_cost = load.depth_cost();
    result.timing = Summarise(seconds);
    result.tok_s = prefill_tokens_ / result.timing.median_s;
    result.gmac_s =
        NeededMacs(model, prefill_depth_, prefill_tokens_) / result.timing.median_s * 1e-9;
    return result;
  }

  StatusOr<DecodeResult> MeasureDecode(LoadedModel& model, uint32_t batch) const {
    BenchLoad load(model, model.runner(), model.kv(), batch);
    const uint32_t steps = decode_steps_ * static_cast<uint32_t>(repeats_);
    KV_RETURN_IF_ERROR(load.StartDecoding(batch, shared_prefix_, context_, steps));
    DecodeResult result;
    result.batch = batch;
    if (breakdown_) model.cpu_runner()->set_profile(&result.profile);
    const StepCounters before = model.runner().totals();
    std::vector<double> seconds;
    std::vector<double> seconds_a_gb;
    for (int round = 0; round < repeats_; ++round) {
      seconds_a_gb.push_back(1.0 / (probe_ ? probe_->Measure(model.team()) : limits_.read_gb_s));
      const double start = NowSeconds();
      for (uint32_t step = 0; step < decode_steps_; ++step) load.Step();
      seconds.push_back((NowSeconds() - start) / decode_steps_);
    }
    if (breakdown_) model.cpu_runner()->set_profile(nullptr);
    load.Stop();
    result.step = Summarise(seconds);
    result.read_gb_s = 1.0 / Summarise(seconds_a_gb).median_s;
    result.tok_s = batch / result.step.median_s;
    result.counters = model.runner().totals() - before;
    const double bytes =
        static_cast<double>(result.counters.weight_bytes + result.counters.kv_read_bytes) /
        static_cast<double>(result.counters.steps);
    result.gb_s = bytes / result.step.median_s * 1e-9;
    // The middle of the measured stretch stands for all of it.
    const uint32_t depth =
        shared_prefix_ + context_ + decode_steps_ * static_cast<uint32_t>(repeats_) / 2;
    result.gmac_s = batch * NeededMacs(model, depth, 1) / result.step.median_s * 1e-9;
    return result;
  }

  // Multiply-accumulates that give the KV of rows [start, start + rows) and the logits of the last one.
  // In the last layer, the other rows need only their keys and values.
  static double NeededMacs(const LoadedModel& model, uint32_t start, uint32_t rows) {
    const ModelConfig& config = model.config();
    auto macs = static_cast<double>(model.weights().head_macs());
    bool only_kv = false;
    for (const BoundPart& part : model.weights().Bind(config)) {
      only_kv = only_kv || part.keeps_last;
      const PartCost cost = part.part.Cost(config.d_model);
      for (uint32_t end = start + 1; end <= start + rows; ++end) {
        const uint32_t seen = cost.max_seen_tokens == 0 ? end : std::min(cost.max_seen_tokens, end);
        macs += static_cast<double>(only_kv && end < start + rows
                                        ? cost.keeping_macs
                                        : cost.matrix_macs + seen * cost.macs_per_seen);
      }
    }
    return macs;
  }

  static double Share(double value, double limit) { return limit > 0.0 ? value / limit : 0.0; }

  // Counts by step; the attention's bytes grow with the context, so theirs are a mean.
  static Json CountersJson(const StepCounters& counters) {
    const double steps = static_cast<double>(counters.steps);
    return {{"barriers", static_cast<double>(counters.barriers) / steps},
            {"launches", static_cast<double>(counters.launches) / steps},
            {"weight_bytes", static_cast<double>(counters.weight_bytes) / steps},
            {"kv_read_bytes", static_cast<double>(counters.kv_read_bytes) / steps},
            {"kv_written_bytes", static_cast<double>(counters.kv_written_bytes) / steps}};
  }

  // Milliseconds of each phase in a step of `step_s`: worker 0's share of ticks.
  static Json BreakdownJson(const StepProfile& profile, double step_s) {
    const double ms_a_tick = step_s * 1e3 / static_cast<double>(profile.total());
    Json json;
    for (size_t i = 0; i < kStepPhaseCount; ++i) {
      const StepProfile::Ticks& ticks = profile.phases[i];
      json[kStepPhaseNames[i]] = {{"work", static_cast<double>(ticks.work) * ms_a_tick},
                                  {"wait", static_cast<double>(ticks.wait) * ms_a_tick}};
    }
    return json;
  }

  void PrintBreakdown(const std::vector<DecodeResult>& decode, const PrefillResult& prefill) const {
    PrintOut("\nms/step (of which waiting)  {:>16}", "prefill");
    for (const DecodeResult& row : decode) PrintOut("{:>10} {:>5}", "decode", row.batch);
    const auto cell = [](const StepProfile& profile, double step_s, size_t phase) {
      const double ms_a_tick = step_s * 1e3 / static_cast<double>(profile.total());
      const StepProfile::Ticks& ticks = profile.phases[phase];
      PrintOut("{:>8.3f} ({:5.3f})", static_cast<double>(ticks.work + ticks.wait) * ms_a_tick,
               static_cast<double>(ticks.wait) * ms_a_tick);
    };
    for (size_t i = 0; i < kStepPhaseCount; ++i) {
      PrintOut("\n{:<28}", kStepPhaseNames[i]);
      cell(prefill.profile, prefill.timing.median_s, i);
      for (const DecodeResult& row : decode) cell(row.profile, row.step.median_s, i);
    }
    PrintOut("\n{:<28}{:>8.3f}        ", "sum", prefill.timing.median_s * 1e3);
    for (const DecodeResult& row : decode) PrintOut("{:>8.3f}        ", row.step.median_s * 1e3);
    PrintOut("\n");
    for (const DecodeResult& row : decode) {
      const double steps = static_cast<double>(row.counters.steps);
      PrintOut(
          "decode {:>3}: a step meets {:.0f} barriers, reads {:.1f} MB of weights and {:.1f} MB "
          "of KV\n",
          row.batch, static_cast<double>(row.counters.barriers) / steps,
          static_cast<double>(row.counters.weight_bytes) / steps * 1e-6,
          static_cast<double>(row.counters.kv_read_bytes) / steps * 1e-6);
    }
  }

  void PrintJson(LoadedModel& model, const PrefillResult& prefill,
                 const std::vector<DecodeResult>& decode) const {
    Json json;
    json["model"] = flags_.path;
    json["isa"] = std::string(IsaName(ActiveIsa()));
    json["threads"] = model.team().worker_count();
    json["prefill"] = {{"tokens", prefill_tokens_},
                       {"prefill_tok_s", prefill.tok_s},
                       {"spread", prefill.timing.spread},
                       {"gmac_s", prefill.gmac_s},
                       {"int8_share", Share(prefill.gmac_s, limits_.int8_gmac_s)}};
    if (breakdown_) {
      json["prefill"]["breakdown_ms"] = BreakdownJson(prefill.profile, prefill.timing.median_s);
    }
    json["decode"] = Json::array();
    for (const DecodeResult& row : decode) {
      json["decode"].push_back({{"batch", row.batch},
                                {"decode_tok_s", row.tok_s},
                                {"step_ms", row.step.median_s * 1e3},
                                {"spread", row.step.spread},
                                {"gb_s", row.gb_s},
                                {"read_share", Share(row.gb_s, row.read_gb_s)},
                                {"gmac_s", row.gmac_s},
                                {"int8_share", Share(row.gmac_s, limits_.int8_gmac_s)},
                                {"per_step", CountersJson(row.counters)}});
      if (breakdown_) {
        json["decode"].back()["breakdown_ms"] = BreakdownJson(row.profile, row.step.median_s);
      }
    }
    if (prefill_depth_ + shared_prefix_ == 0) {  // For `kvasir sim`, which knows no cached tokens.
      json["cost"] = {{"depth_cost", prefill.depth_cost},
                      {"kv_bytes_per_token", model.kv().layout().bytes_per_token()}};
    }
    json["context"] = context_;
    json["shared_prefix"] = shared_prefix_;
    json["repeats"] = repeats_;
    json["limits"] = {{"read_gb_s", limits_.read_gb_s},
                      {"int8_gmac_s", limits_.int8_gmac_s},
                      {"fp32_gmac_s", limits_.fp32_gmac_s}};
    PrintOut("{}\n", DumpJson(json, 1));
  }

  void PrintTable(LoadedModel& model, const PrefillResult& prefill,
                  const std::vector<DecodeResult>& decode) const {
    const std::string machine =
        model.gpu() != nullptr
            ? model.gpu()->name()
            : fmt::format("{}, {}", Counted(model.team().worker_count(), "thread"),
                          IsaName(ActiveIsa()));
    PrintOut("{}  {}, medians of {}\n", flags_.shown(), machine, repeats_);
    PrintOut("limits   memory {:.1f} GB/s, int8 {:.0f} GMAC/s, fp32 {:.0f} GMAC/s\n\n",
             limits_.read_gb_s, limits_.int8_gmac_s, limits_.fp32_gmac_s);
    constexpr const char* kRow =
        "{:<10}{:>7}{:>11.1f} tok/s  +-{:3.0f} %{:>9.1f} GB/s {:4.0f} %{:>9.1f} GMAC/s {:4.0f} %\n";
    const double peak = multiplies_floats_ ? limits_.fp32_gmac_s : limits_.int8_gmac_s;
    const double prefill_gb_s = static_cast<double>(model.weights().step_bytes(prefill_tokens_)) /
                                prefill.timing.median_s * 1e-9;
    PrintOut(kRow, "prefill", prefill_tokens_, prefill.tok_s, 50.0 * prefill.timing.spread,
             prefill_gb_s, 100.0 * Share(prefill_gb_s, limits_.read_gb_s), prefill.gmac_s,
             100.0 * Share(prefill.gmac_s, peak));
    for (const DecodeResult& row : decode) {
      PrintOut(kRow, "decode", row.batch, row.tok_s, 50.0 * row.step.spread, row.gb_s,
               100.0 * Share(row.gb_s, row.read_gb_s), row.gmac_s, 100.0 * Share(row.gmac_s, peak));
    }
    PrintOut("\nprefill: tokens in the prompt; decode: batch size, with {} of context each\n",
             Counted(context_, "token"));
    if (breakdown_) PrintBreakdown(decode, prefill);
  }

  ModelFlags flags_;
  uint32_t prefill_tokens_ = 512;
  uint32_t decode_steps_ = 32;
  std::string batches_ = "1,8,32";
  uint32_t context_ = 128;
  uint32_t shared_prefix_ = 0;
  uint32_t prefill_depth_ = 0;
  int repeats_ = 5;
  std::string compared_types_;  // Empty: prefill and decode with --kv-type.
  bool guessing_ = false;
  ModelPath draft_;
  bool breakdown_ = false;
  bool json_ = false;
  MachineLimits limits_;
  std::optional<MemoryProbe> probe_;  // On the CPU.
  bool multiplies_floats_ = false;
};

}  // namespace

std::unique_ptr<Command> MakeBenchModelCommand() { return std::make_unique<BenchModelCommand>(); }

}  // namespace kvasir
