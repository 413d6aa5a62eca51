// Runs the same steps on the CPU and on a GPU, and compares logits and KV byte by byte.
#ifndef KVASIR_TESTS_GOLDEN_BOTH_RUNNERS_H_
#define KVASIR_TESTS_GOLDEN_BOTH_RUNNERS_H_

#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "base/eventually_for_test.h"
#include "base/rng.h"
#include "gguf/tiny_model_for_test.h"
#include "gpu/device_for_test.h"
#include "gpu/kernel_trial.h"
#include "model/cpu/runner.h"
#include "model/gpu/kernel_check.h"
#include "model/gpu/runner.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/tiny_variants.h"

namespace kvasir::gpu_gate {

struct BothOptions {
  uint32_t tokens = 32;  // Of each sequence.
  KvTypes types = {};
  uint32_t logits_rows = 8;
  uint32_t sequences = 3;
};

// One model on the CPU and on the GPU, with the same block numbers.
class BothRunners {
 public:
  BothRunners(const GoldenModel& model, uint32_t tokens, KvTypes types)
      : BothRunners(model.config, model.weights, {tokens, types}) {}
  BothRunners(const ModelConfig& config, const Weights& weights, const BothOptions& options,
              std::unique_ptr<gpu::Device> device = gpu::DeviceForTest())
      : device_(std::move(device)) {
    const auto [tokens, types, logits_rows, sequences] = options;
    const StepLimits limits = {64, sequences, logits_rows};
    cpu_ = MakeRunner(config, weights, team_, {sequences, tokens, 16, types, limits});
    const KvLayout& layout = cpu_->kv_layout();
    block_count_ = sequences * layout.BlocksFor(tokens);
    const std::vector<uint32_t> counts(layout.group_count(), block_count_);
    device_weights_ = GpuWeights::Send(config, weights, *device_).value();
    gpu_ = GpuModelRunner::Create({config, weights, device_weights_, *device_}, layout, counts,
                                  sequences, limits)
               .value();
    for (uint32_t i = 0; i < sequences; ++i) kv_.emplace_back(cpu_->kv_memory(), i, tokens);
    CopyKvToGpu();
  }

  const PlainKv& kv(uint32_t sequence) const { return kv_[sequence]; }

  // Only the CPU computes these first tokens of a sequence, and the GPU gets its blocks.
  // REQUIRES: whole blocks.
  void ComputeOnCpu(uint32_t sequence, std::span<const TokenId> tokens) {
    const auto count = static_cast<uint32_t>(tokens.size());
    std::vector<TokenId> more(tokens.begin(), tokens.end());
    more.push_back(TokenId{1});  // Staged keys reach their block when a step goes beyond them.
    RunInChunks(*cpu_, kv_[sequence], more, 64, count + 1, {});
    CopyKvToGpu();
  }

  void RunAndCompareLogits(const Batch& batch, const std::string& what) {
    cpu_->Run(batch);
    gpu_->Run(batch);
    CompareLogits(batch, what);
  }

  // Each sequence wants the hidden states of its last `rows` rows.
  void CompareReportedStates(Batch batch, uint32_t rows) {
    const size_t floats = size_t{rows} * cpu_->config().d_model;
    std::vector<float> states[2];
    for (const int side : {0, 1}) {
      states[side].assign(batch.sequences.size() * floats, static_cast<float>(side));
      for (size_t i = 0; i < batch.sequences.size(); ++i)
        batch.sequences[i].hidden_out = {&states[side][i * floats], floats};
      side == 0 ? cpu_->Run(batch) : gpu_->Run(batch);
    }
    EXPECT_TRUE(gpu::AreSame(states[0], states[1])) << rows << " rows";
    CompareLogits(batch, "beside the states");
  }

  // It also requires what holds for usual steps: two graphs, one wait and no allocation.
  void RunAndCompare(const Batch& batch, const std::string& what) {
    cpu_->Run(batch);
    const uint64_t waits = device_->wait_count();
    const uint64_t allocations = device_->allocation_count();
    const uint64_t graphs = device_->graph_launch_count();
    gpu_->Run(batch);
    uint32_t logits_row = 0;
    bool lacks_list = false;
    for (const BatchSequence& sequence : batch.sequences) {
      for (size_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i, ++logits_row) {
        if (sequence.best.count > 0) lacks_list |= !CompareBest(logits_row, sequence.best);
      }
    }
    EXPECT_EQ(device_->wait_count(), waits + (lacks_list ? 2 : 1)) << what;
    EXPECT_EQ(device_->allocation_count(), allocations) << what;
    EXPECT_EQ(device_->graph_launch_count(), graphs + 2) << what << ": the layers and the head";
    CompareLogits(batch, what);
  }

  void CompareLogits(const Batch& batch, const std::string& what) {
    for (uint32_t row = 0; row < batch.logits_row_count(); ++row) {
      gpu_->FetchLogits({&row, 1});
      const std::span<const float> cpu = cpu_->logits(row), gpu = gpu_->logits(row);
      EXPECT_TRUE(gpu::AreSame(cpu_->logits_row(row).sums, gpu_->logits_row(row).sums)) << what;
      ASSERT_TRUE(gpu::AreSame(cpu, gpu))
          << what << ", logits row " << row << " begins with " << cpu[0] << " and " << gpu[0];
    }
  }

  // Hidden states of one sequence, with and without the logits of another after them.
  void CompareHiddenStates() {
    const std::vector<TokenId> tokens = {TokenId{3}, TokenId{5}, TokenId{7}};
    const auto same = [](std::span<const float> a, std::span<const float> b) {
      return std::equal(a.begin(), a.end(), b.begin(), b.end());
    };
    Batch batch;
    batch.sequences.push_back(
        {.tokens = tokens, .logits_begin = 1, .kv = kv_[0].view(0), .hidden_only = true});
    for (const bool with_logits : {false, true}) {
      if (with_logits) batch.sequences.push_back({std::span(tokens).last(2), 0, 1, kv_[1].view(0)});
      cpu_->Run(batch);
      gpu_->Run(batch);
      for (const uint32_t row : {0u, 1u}) EXPECT_TRUE(same(cpu_->hidden(row), gpu_->hidden(row)));
      EXPECT_TRUE(!with_logits || same(cpu_->logits(2), gpu_->logits(2)));
    }
  }

  // Returns whether the GPU has listed any. It need not if the best ones are broken or nearly equal.
  bool CompareBest(uint32_t row, BestWish wish) {
    const LogitsRow whole = cpu_->logits_row(row);
    const std::optional<BestLogits> best = gpu_->best_logits(row);
    const float largest = whole.values[ArgMax(whole)];
    const auto count_within = [&](float distance) {
      return static_cast<size_t>(
          std::ranges::count_if(whole.values, [&](float x) { return largest - x <= distance; }));
    };
    if (!best.has_value()) {
      EXPECT_TRUE(!std::isfinite(largest) || count_within(0.002F) > wish.count);
      return false;
    }
    EXPECT_TRUE(AreBestOf(whole, *best, wish.temperature));
    EXPECT_LE(best->ids.size(), wish.count);
    // The list may end early only because the next bin, which spans a sixteenth of its distance, has too many.
    std::vector<float> sorted(whole.values.begin(), whole.values.end());
    std::erase_if(sorted, [](float x) { return std::isnan(x); });
    std::ranges::sort(sorted, std::greater());
    if (best->ids.size() < sorted.size() && largest - sorted[best->ids.size()] < 60) {
      EXPECT_GT(count_within(1.07F * (largest - sorted[best->ids.size()]) + 0.002F), wish.count);
    }
    return true;
  }

  const StepCounters& totals() const { return gpu_->totals(); }
  // Kernels that the GPU has launched since the last call.
  uint64_t TakeLaunches() {
    const uint64_t before = std::exchange(launches_, gpu_->totals().launches);
    return launches_ - before;
  }

  void CompareKv(const std::string& what) {
    const KvLayout& layout = cpu_->kv_layout();
    for (uint32_t g = 0; g < layout.stored_group_count(); ++g) {
      std::vector<std::byte> cpu(layout.block_bytes(g));
      std::vector<std::byte> gpu(layout.block_bytes(g));
      for (uint32_t b = 0; b < BlockCount(g); ++b) {
        cpu_->ReadKv(g, BlockId{b}, cpu);
        gpu_->ReadKv(g, BlockId{b}, gpu);
        WaitForCopies();
        ASSERT_TRUE(cpu == gpu) << what << ", block " << b << " of group " << g;
      }
    }
  }

  // Copies a block out, computes other tokens in it, and copies it in again, and waits as little as possible.
  void CopyWhileStepsRun() {
    const std::vector<TokenId> tokens(16, TokenId{3}), others(16, TokenId{5});
    const BlockId block = kv_[0].blocks()[0];
    const auto run = [&](std::span<const TokenId> what, uint32_t start) {
      Batch batch;
      BatchSequence& sequence = batch.sequences.emplace_back();
      sequence.tokens = what;
      sequence.start = start;
      sequence.logits_begin = static_cast<uint32_t>(what.size()) - 1;
      sequence.kv = kv_[0].view(start);
      RunAndCompare(batch, "step");
    };
    run(tokens, 0);
    std::vector<std::byte> wanted(cpu_->kv_layout().block_bytes(0)), out(wanted.size());
    cpu_->ReadKv(0, block, wanted);
    gpu_->ReadKv(0, block, out);
    run(others, 0);
    WaitForCopies();
    ASSERT_TRUE(out == wanted);
    cpu_->WriteKv(0, block, wanted);
    gpu_->WriteKv(0, block, out);
    run(std::span(others).first(1), 16);
    CompareKv("at the end");
  }

  // Sequence 1 goes on from the tokens of sequence 0, whose last 16 keys are complete and not quantized yet.
  void Fork() {
    const std::vector<TokenId> tokens(33, TokenId{3});
    const auto run = [&](uint32_t sequence, std::span<const TokenId> what, uint32_t start) {
      Batch batch;
      BatchSequence& part = batch.sequences.emplace_back();
      part.tokens = what;
      part.start = start;
      part.logits_begin = static_cast<uint32_t>(what.size()) - 1;
      part.kv = kv_[sequence].view(start);
      RunAndCompare(batch, "sequence " + std::to_string(sequence));
    };
    run(0, std::span(tokens).first(32), 0);
    std::vector<KvCopy> copies = {{KvCopy::What::kNewestKeys, 0, 0, 1}};
    for (uint32_t i = 0; i < 2; ++i) {
      copies.push_back(
          {KvCopy::What::kBlock, 0, Index(kv_[0].blocks()[i]), Index(kv_[1].blocks()[i])});
    }
    cpu_->CopyKv(copies);
    gpu_->CopyKv(copies);
    run(1, std::span(tokens).subspan(32), 32);
    CompareKv("after the fork");
  }

 private:
  uint32_t BlockCount(uint32_t group) const {
    const KvLayout& layout = cpu_->kv_layout();
    return group < layout.group_count() ? block_count_
                                        : static_cast<uint32_t>(kv_.size()) * layout.state_pieces();
  }

  void CopyKvToGpu() {
    for (uint32_t g = 0; g < cpu_->kv_layout().stored_group_count(); ++g) {
      const size_t size = cpu_->kv_layout().block_bytes(g);
      std::vector<std::byte> bytes(BlockCount(g) * size);
      for (uint32_t b = 0; b < BlockCount(g); ++b) {
        cpu_->ReadKv(g, BlockId{b}, {&bytes[b * size], size});
        gpu_->WriteKv(g, BlockId{b}, {&bytes[b * size], size});
      }
      WaitForCopies();
    }
  }

  void WaitForCopies() {
    ASSERT_TRUE(Eventually([&] { return gpu_->UnfinishedKvCopies() == 0; }));
  }

  WorkerTeam team_{2};
  std::unique_ptr<gpu::Device> device_;
  GpuWeights device_weights_;
  std::unique_ptr<CpuModelRunner> cpu_;
  std::unique_ptr<GpuModelRunner> gpu_;
  std::vector<PlainKv> kv_;
  uint32_t block_count_ = 0;
  uint64_t launches_ = 0;
};

// A prompt in pieces beside a sequence that decodes and one that begins late.
inline void ExpectSameBits(const ModelConfig& config, const Weights& weights, uint32_t count,
                           KvTypes types,
                           std::unique_ptr<gpu::Device> device = gpu::DeviceForTest()) {
  constexpr uint32_t kSequences = BothOptions().sequences;
  BothRunners runners(config, weights, {count, types}, std::move(device));
  Rng rng(5);
  std::vector<TokenId> tokens(count);
  for (TokenId& token : tokens) {
    token = TokenId{static_cast<int32_t>(rng.Below(config.vocab_size))};
  }
  uint32_t done[kSequences] = {};
  for (uint32_t step = 0; done[0] < count; ++step) {
    Batch batch;
    for (uint32_t s = 0; s < kSequences; ++s) {
      const uint32_t want = s == 0 ? (step % 3 == 0 ? 40 : step % 3 == 1 ? 7 : 1) : s == 1 ? 1 : 5;
      const uint32_t size = std::min(want, count - done[s]);
      if (size == 0 || (s == 2 && step < 2)) continue;
      BatchSequence sequence;
      sequence.tokens = std::span<const TokenId>(tokens).subspan(done[s], size);
      sequence.start = done[s];
      sequence.logits_begin = size - 1;
      if (s > 0) sequence.best = {step % 2 == 0 ? 8 : kMaxBestLogits, s == 1 ? 0.6F : 0};
      sequence.wants_log_sums = step % 3 == 1;
      sequence.kv = runners.kv(s).view(done[s], done[s] + size);
      batch.sequences.push_back(sequence);
      done[s] += size;
    }
    runners.RunAndCompare(batch, "step " + std::to_string(step));
    if (testing::Test::HasFatalFailure()) return;
  }
  runners.CompareKv("at the end");
}

inline void ExpectSameBits(const GoldenModel& model, uint32_t count, KvTypes types) {
  ExpectSameBits(model.config, model.weights, count, types);
}

inline const GoldenModel& Load(const TinyVariant& variant) {
  const std::string path =
      fmt::format("{}/gpu_{}_{}.gguf", testing::TempDir(), getpid(), variant.name);
  std::ofstream(path, std::ios::binary) << variant.file;
  const GoldenModel& model = LoadGoldenModel(path);
  std::filesystem::remove(path);  // It stays mapped.
  return model;
}

inline const GoldenModel& LoadShape(const std::string& name, const TinyShape& shape) {
  TinyVariant variant;
  variant.name = name;
  variant.file = TinyModel("llama", shape);
  return Load(variant);
}

}  // namespace kvasir::gpu_gate

#endif  // KVASIR_TESTS_GOLDEN_BOTH_RUNNERS_H_
