// How long a GPU would wait for the engine. The runner computes nothing, but its steps take 2 ms and
// 20 us a row, and it lists the best of 128,256 logits as a GPU does.
//
//   engine_bench [STREAMS [TEMPERATURE [THREADS]]]
//
// Each client sends unique prompts of 128 tokens, and gets 128. It prints the share of the time in which
// the runner is idle, and where that time goes.
#include <fmt/format.h>

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <string>
#include <thread>
#include <vector>

#include "base/rng.h"
#include "base/worker_team.h"
#include "engine/engine.h"
#include "engine/loading/assembly.h"
#include "engine/stores/store_loader.h"

namespace kvasir {
namespace {

constexpr uint32_t kVocab = 128'256, kPromptTokens = 128, kAnswerTokens = 128,
                   kRequestsPerClient = 4;
constexpr DeviceProfile kH200 = {4.8e6, 9.9e8, 1'000, 8e9, true};

// Every row has the same logits, which fall with a power of the rank.
class WaitingRunner : public ModelRunner {
 public:
  WaitingRunner(uint32_t streams, float temperature)
      : limits_{kH200.MaxRows(streams), streams, kH200.MaxLogitsRows(streams)}, row_(kVocab) {
    Attention attention;
    attention.head_count = attention.kv_head_count = 1;
    attention.head_dim = 16;
    config_.layers = {{{{"", attention}}}};
    config_.vocab_size = kVocab;
    config_.context_length = 2 * (kPromptTokens + kAnswerTokens);
    layout_ = KvLayoutFor(config_, kUnitTokens);
    for (uint32_t id = 0; id < kVocab; ++id) {
      if (id % 1000 == 0 && ids_.size() < kMaxBestLogits) {
        ids_.push_back(id);
        values_.push_back(row_[id] = -2 * std::log(static_cast<float>(ids_.size())));
      } else {
        row_[id] = -2 * std::log(static_cast<float>(id + kMaxBestLogits + 1));
      }
      if (temperature > 0) mass_ += std::exp(double{row_[id]} / temperature);
    }
  }

  const ModelConfig& config() const override { return config_; }
  const KvLayout& kv_layout() const override { return layout_; }
  const StepLimits& limits() const override { return limits_; }
  DeviceProfile profile() const override { return kH200; }
  void Run(const Batch& batch) override {
    listed_counts_.clear();
    for (const BatchSequence& sequence : batch.sequences) {
      listed_counts_.insert(listed_counts_.end(), sequence.tokens.size() - sequence.logits_begin,
                            sequence.best.count);
    }
    Wait(2'000 + 20 * TimeUs{batch.row_count()});
  }
  void CopyKv(std::span<const KvCopy> /*copies*/) override {}
  void ReadKv(uint32_t /*group*/, BlockId /*block*/, std::span<std::byte> /*to*/) override {}
  void WriteKv(uint32_t /*group*/, BlockId /*block*/,
               std::span<const std::byte> /*from*/) override {}
  std::span<const float> hidden(uint32_t /*row*/) const override { return {}; }
  std::span<const float> logits(uint32_t /*row*/) const override { return row_; }
  std::optional<BestLogits> best_logits(uint32_t row) const override {
    const uint32_t count = listed_counts_[row];
    if (count == 0) return std::nullopt;
    return BestLogits{std::span(ids_).first(count), std::span(values_).first(count),
                      static_cast<float>(mass_)};
  }
  void FetchLogits(std::span<const uint32_t> rows) override {
    for (const uint32_t row : rows) listed_counts_[row] = 0;
    fetched_count += rows.size();
    Wait(10 + 20 * std::ssize(rows));  // 25 GB/s.
  }

  size_t fetched_count = 0;

 private:
  // As NVIDIA's driver does, it spins.
  static void Wait(TimeUs us) {
    const TimeUs end = SteadyClock().Now() + us;
    while (SteadyClock().Now() < end) continue;
  }

  ModelConfig config_;
  KvLayout layout_;
  StepLimits limits_;
  std::vector<float> row_, values_;
  std::vector<uint32_t> ids_, listed_counts_;
  double mass_ = 0;
};

std::unique_ptr<Tokenizer> NumberTokenizer() {
  std::vector<std::string> numbers(kVocab);
  TokenizerFields fields;
  fields.model = "gpt2";
  fields.pre = "gpt-2";
  for (uint32_t id = 0; id < kVocab; ++id)
    fields.tokens.emplace_back(numbers[id] = std::to_string(id));
  fields.kinds.assign(kVocab, TokenKind::kNormal);
  return Tokenizer::Create(fields).value();
}

void RunClients(Engine& engine, uint32_t count, float temperature) {
  Rng rng(1);
  uint32_t left = count * kRequestsPerClient;
  const auto ask = [&]() -> std::shared_ptr<TokenStream> {
    if (left == 0) return nullptr;
    GenerateRequest request;
    for (uint32_t i = 0; i < kPromptTokens; ++i)
      request.prompt.tokens.push_back(TokenId{static_cast<int32_t>(rng.Below(kVocab))});
    request.options.max_new_tokens = kAnswerTokens;
    request.options.sampling.temperature = temperature;
    request.options.sampling.top_p = 0.95F;
    request.options.sampling.seed = --left;
    return engine.Submit(std::move(request), nullptr).value().stream;
  };
  std::vector<std::shared_ptr<TokenStream>> streams(count);
  std::ranges::generate(streams, ask);
  while (!streams.empty()) {
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
    for (std::shared_ptr<TokenStream>& stream : streams) {
      if (stream->Take().end.has_value()) stream = ask();
    }
    std::erase(streams, nullptr);
  }
}

int Measure(uint32_t streams, float temperature, int threads) {
  WaitingRunner runner(streams, temperature);
  KvCache::Options kv;
  kv.layout = runner.kv_layout();
  kv.block_counts = {streams * runner.config().context_length / kUnitTokens};
  kv.max_sequences = streams + MaxSuspended(streams) + StoreLoader::kMaxLoading;
  kv.max_sequence_tokens = runner.config().context_length;
  const std::unique_ptr<KvCache> cache = KvCache::Create(kv).value();
  const std::unique_ptr<Tokenizer> tokenizer = NumberTokenizer();
  WorkerTeam team(threads);
  Engine::Options options;
  options.scheduler = SchedulerFor(runner);
  options.scheduler.speculate = Speculation::kAuto;
  options.cost = {.linear_macs = 7e9,
                  .attention_macs = 1e6,
                  .initial_macs_per_us = kH200.macs_per_us,
                  .device = kH200};
  options.team = &team;
  const SteadyClock clock;
  Engine engine(options, runner, *cache, *tokenizer, clock);

  std::thread thread([&] { engine.Run(); });
  const TimeUs start = clock.Now();
  RunClients(engine, streams, temperature);
  const auto all_us = static_cast<double>(clock.Now() - start);
  engine.Stop(/*drain=*/true);
  thread.join();
  const StepTimes times = engine.snapshot().times;
  const auto percent = [&](TimeUs us) { return 100 * static_cast<double>(us) / all_us; };
  const double tokens = 1.0 * streams * kRequestsPerClient * kAnswerTokens;
  fmt::print(
      "{:.0f} tokens/s; idle {:.1f} %: sampling {:.1f}, planning and delivering {:.1f}; {:.1f} % "
      "of the rows were fetched\n",
      tokens / all_us * 1e6, 100 - percent(times.model_us),
      percent(times.grammar_us + times.sampling_us), percent(times.serial_us),
      100 * static_cast<double>(runner.fetched_count) / tokens);
  return 0;
}

}  // namespace
}  // namespace kvasir

int main(int argc, char** argv) {
  return kvasir::Measure(argc > 1 ? static_cast<uint32_t>(std::stoul(argv[1])) : 256,
                         argc > 2 ? std::stof(argv[2]) : 0.7F, argc > 3 ? std::stoi(argv[3]) : 2);
}
