// Predicts a model's steps on many cores with the virtual team. See docs/dev/BENCH_METHODS.md.
#include <fmt/format.h>

#include <algorithm>
#include <charconv>
#include <cstdio>
#include <cstring>
#include <limits>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "bench/cores/prediction.h"
#include "bench/cores/virtual_team.h"
#include "gguf/file.h"
#include "hub/gguf_adapter.h"
#include "hub/model_source.h"
#include "model/cpu/runner.h"
#include "model/plain_kv_for_test.h"

namespace kvasir {
namespace {

constexpr std::string_view kUsage =
    R"(usage: ./dev bench cores MODEL.gguf TEAM... STEP... [--rounds=7] [OPTION...]
  TEAM       cores, such as 64, or fast and half-speed cores, such as 8+16
  STEP       SEQUENCESxTOKENS@CONTEXT, such as 16x1@520 (decode) or 1x512@0 (prefill)
  --counted  charges each task for the bytes that it reads, instead of timing it
  --lora=FILE  applies this GGUF adapter to all rows
  --r8       uses that KV type instead of f16
  --phases   lists the phases of each step
  --threads  also runs each team as real threads, and reports the prediction's error
)";

struct TeamShape {
  std::string_view name;
  uint32_t fast = 0;
  uint32_t slow = 0;
};
struct StepShape {
  std::string_view name;
  uint32_t sequences = 0;
  uint32_t tokens = 0;
  uint32_t context = 0;
};
struct Arguments {
  std::vector<TeamShape> teams = {{"1", 1}};  // One worker gives the limit.
  std::vector<StepShape> steps;
  uint32_t rounds = 7;
  KvTypes kv_types;
  std::string lora;
  bool counted = false;
  bool phases = false;
  bool threads = false;
};

// Whether `text` is `pattern` with a number of at most 2^20 for each '#'.
bool Matches(std::string_view text, std::string_view pattern, std::vector<uint32_t>& numbers) {
  numbers.clear();
  const char* at = text.data();
  const char* const end = at + text.size();
  for (const char wanted : pattern) {
    if (wanted == '#') {
      const auto [next, error] = std::from_chars(at, end, numbers.emplace_back());
      if (error != std::errc() || numbers.back() > 1U << 20) return false;
      at = next;
    } else if (at == end || *at++ != wanted) {
      return false;
    }
  }
  return at == end;
}

StatusOr<Arguments> ParseArguments(std::span<char*> words) {
  Arguments arguments;
  std::vector<uint32_t> n;
  for (const std::string_view word : words) {
    if (word == "--phases") {
      arguments.phases = true;
    } else if (word == "--counted") {
      arguments.counted = true;
      arguments.rounds = 1;
    } else if (word == "--r8") {
      arguments.kv_types = {KvType::kR8, KvType::kR8};
    } else if (constexpr std::string_view kLora = "--lora="; word.starts_with(kLora)) {
      arguments.lora = word.substr(kLora.size());
    } else if (word == "--threads") {
      arguments.threads = true;
    } else if (Matches(word, "--rounds=#", n) && n[0] > 0) {
      arguments.rounds = n[0];
    } else if (Matches(word, "#x#@#", n)) {
      const uint64_t rows = uint64_t{n[0]} * n[1];
      if (rows == 0 || rows > 4096) return InvalidArgument("{}: a step has 1 to 4096 rows", word);
      arguments.steps.push_back({word, n[0], n[1], n[2]});
    } else if (Matches(word, "#", n) || Matches(word, "#+#", n)) {
      n.resize(2);
      if (n[0] == 0 || n[0] + n[1] > 1024) {
        return InvalidArgument("{}: a team has a fast core, and at most 1024 cores", word);
      }
      arguments.teams.push_back({word, n[0], n[1]});
    } else {
      return InvalidArgument("cannot read '{}'\n{}", word, kUsage);
    }
  }
  if (arguments.steps.empty()) return InvalidArgument("name a step\n{}", kUsage);
  return arguments;
}

// A batch behind constant KV and states. It asks for all hidden states, which keeps the last layer
// as expensive as the others.
class Workload {
 public:
  Workload(const ModelConfig& config, const StepShape& shape, KvTypes types)
      : memory_(std::make_shared<KvMemory>(
            PlainMemory(config, shape.sequences, shape.context + shape.tokens, 16, types))),
        tokens_(size_t{shape.sequences} * shape.tokens),
        hidden_(tokens_.size() * config.d_model) {
    for (uint32_t i = 0; i < tokens_.size(); ++i) {
      tokens_[i] = static_cast<TokenId>((300 + i * 7919 % 40000) % config.vocab_size);
    }
    const KvLayout& layout = memory_->layout();
    const uint32_t end = shape.context + shape.tokens;
    const size_t floats = size_t{shape.tokens} * config.d_model;
    kvs_.reserve(shape.sequences);
    for (uint32_t s = 0; s < shape.sequences; ++s) {
      const PlainKv& kv = kvs_.emplace_back(*memory_, s, end);
      for (uint32_t g = 0; g < layout.group_count(); ++g) {
        for (const BlockId id : kv.blocks()) {
          std::memset(memory_->block(g, id), 0x3c, layout.block_bytes(g));  // No scale is 0.
        }
      }
      BatchSequence& sequence = batch_.sequences.emplace_back();
      sequence.tokens = std::span(tokens_).subspan(size_t{s} * shape.tokens, shape.tokens);
      sequence.start = shape.context;
      sequence.logits_begin = shape.tokens;
      sequence.kv = kv.view(shape.context, end);
      sequence.hidden_out = std::span(hidden_).subspan(s * floats, floats);
    }
  }

  const std::shared_ptr<KvMemory>& memory() const { return memory_; }

  void UseAdapter() {
    for (BatchSequence& sequence : batch_.sequences) sequence.adapter = BatchAdapter();
  }

  void Run(CpuModelRunner& runner, StepProfile* profile) {
    const KvLayout& layout = memory_->layout();
    for (uint32_t s = 0; layout.has_states() && s < kvs_.size(); ++s) {
      std::memset(memory_->state(BlockId{s}), 0, layout.state.bytes);
      std::memset(memory_->newest_inputs(s), 0, layout.state.inputs_bytes);
    }
    runner.set_profile(profile);
    runner.Run(batch_);
    runner.set_profile(nullptr);
    if (first_hidden_.empty()) first_hidden_ = hidden_;
    KV_CHECK(hidden_ == first_hidden_);  // The team never changes a result.
  }

 private:
  std::shared_ptr<KvMemory> memory_;
  std::vector<TokenId> tokens_;
  std::vector<float> hidden_;
  std::vector<float> first_hidden_;
  std::vector<PlainKv> kvs_;
  Batch batch_;
};

struct Trial {
  TeamShape shape;
  Prediction prediction;
  std::unique_ptr<WorkerTeam> team = nullptr;
  std::unique_ptr<CpuModelRunner> runner = nullptr;
  double real_us = std::numeric_limits<double>::infinity();  // The fastest round.
};

void RunVirtual(Workload& workload, Trial& trial, bool is_counted) {
  constexpr double kCoreBytesPerUs = 10e3;
  const auto bytes_read = [&] {
    const StepCounters counted = trial.runner->step().Counted();
    return counted.weight_bytes + counted.kv_read_bytes;
  };
  std::vector<Prediction::Phase> phases;
  StepProfile profile;
  uint64_t bytes_before = 0;
  VirtualTeam team(trial.shape.fast, [&](const VirtualTeam::Phase& times) {
    // Worker 0 books its wait when it has left a barrier. That names the phase before this one.
    for (size_t kind = 0; kind < kStepPhaseCount; ++kind) {
      if (std::exchange(profile.phases[kind].wait, 0) == 0) continue;
      phases.back().kind = static_cast<StepPhase>(kind);
    }
    const uint64_t bytes = bytes_read();
    phases.push_back({times, StepPhase::kHead, static_cast<double>(bytes - bytes_before)});
    bytes_before = bytes;
  });
  if (is_counted)
    team.CountWith([&] { return static_cast<double>(bytes_read()) / kCoreBytesPerUs; });
  workload.Run(*trial.runner, &profile);
  trial.prediction.AddRound(std::move(phases));
}

// Threads that have slept may wake up on one core, so a round goes on for a while.
void RunThreads(Workload& workload, Trial& trial) {
  constexpr uint64_t kRoundNs = 150'000'000;
  for (uint64_t elapsed_ns = 0; elapsed_ns < kRoundNs;) {
    StepProfile profile;
    workload.Run(*trial.runner, &profile);
    elapsed_ns += profile.total();
    for (size_t kind = 0; kind < kStepPhaseCount; ++kind) {
      if (!IsOfLayer(static_cast<StepPhase>(kind))) profile.phases[kind] = {};
    }
    trial.real_us = std::min(trial.real_us, static_cast<double>(profile.total()) / 1e3);
  }
}

Status Predict(const ModelConfig& config, const Weights& weights,
               std::span<const AdapterWeights> adapters, const StepShape& step,
               const Arguments& arguments) {
  if (step.context + step.tokens > config.context_length) {
    return InvalidArgument("{}: the model's context is {} tokens", step.name,
                           config.context_length);
  }
  Workload workload(config, step, arguments.kv_types);
  if (!adapters.empty()) workload.UseAdapter();
  const StepLimits limits = {step.sequences * step.tokens, step.sequences, 1,
                             /*team_attention_bytes=*/UINT64_MAX};
  std::vector<Trial> trials;
  for (const TeamShape& shape : arguments.teams) {
    Trial& trial = trials.emplace_back(Trial{shape, Prediction(shape.fast, shape.slow)});
    KV_ASSIGN_OR_RETURN(trial.team, WorkerTeam::Create(static_cast<int>(shape.fast + shape.slow)));
    KV_ASSIGN_OR_RETURN(trial.runner, CpuModelRunner::Create(config, weights, workload.memory(),
                                                             limits, *trial.team));
    if (!adapters.empty()) KV_RETURN_IF_ERROR(trial.runner->UseAdapters(adapters));
  }
  // The teams take turns, so that all meet the same noise.
  for (uint32_t round = 0; round < arguments.rounds; ++round) {
    for (Trial& trial : trials) {
      RunVirtual(workload, trial, arguments.counted);
      if (arguments.threads) RunThreads(workload, trial);
    }
  }
  const Prediction& alone = trials.front().prediction;
  for (const Trial& trial : trials) {
    fmt::print(
        "{:10} on {:5}{}\n", step.name, trial.shape.name,
        arguments.counted ? trial.prediction.Balance(alone) : trial.prediction.Summary(alone));
    if (arguments.threads) {
      fmt::print("  real threads     {:8.0f} us  error {:+.0f} %\n", trial.real_us,
                 100 * (trial.prediction.span_us() / trial.real_us - 1));
    }
    if (arguments.phases) fmt::print("{}", trial.prediction.PhaseLines());
  }
  return OkStatus();
}

Status PredictAll(std::span<char*> words) {
  if (words.size() < 2) return InvalidArgument("{}", kUsage);
  KV_ASSIGN_OR_RETURN(const Arguments arguments, ParseArguments(words.subspan(1)));
  KV_ASSIGN_OR_RETURN(const std::unique_ptr<ModelSource> source, ModelSource::Open(words[0]));
  const GgufFile& file = source->gguf();
  KV_ASSIGN_OR_RETURN(const ModelConfig config, ReadModelConfig(file));
  WorkerTeam loader(1);
  WeightsLoadOptions options;
  source->Connect(options);
  KV_ASSIGN_OR_RETURN(const Weights weights, Weights::Load(file, config, loader, options));
  std::vector<AdapterWeights> adapters;
  if (!arguments.lora.empty()) {
    KV_ASSIGN_OR_RETURN(const AdapterSource factors, ReadGgufAdapter(arguments.lora, file));
    KV_ASSIGN_OR_RETURN(AdapterWeights adapter,
                        AdapterWeights::Load(factors, config, weights, loader));
    adapters.push_back(std::move(adapter));
  }
  for (const StepShape& step : arguments.steps) {
    KV_RETURN_IF_ERROR(Predict(config, weights, adapters, step, arguments));
  }
  return OkStatus();
}

}  // namespace
}  // namespace kvasir

int main(int argc, char** argv) {
  const kvasir::Status status = kvasir::PredictAll({argv + 1, argv + argc});
  if (!status.ok()) fmt::print(stderr, "{}\n", std::string(status.message()));
  return status.ok() ? 0 : 1;
}
