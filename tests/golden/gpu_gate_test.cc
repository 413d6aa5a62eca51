// The GPU's forward pass gives the CPU's bits: logits and KV, compared byte by byte. The GPU is simulated
// (gpu/device_for_test.h), so that this runs everywhere.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <fstream>
#include <string>
#include <utility>
#include <vector>

#include "base/rng.h"
#include "engine/loaded_model.h"
#include "gguf/tiny_model_for_test.h"
#include "gpu/device_for_test.h"
#include "model/cpu/runner.h"
#include "model/gpu/runner.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/tiny_variants.h"

namespace kvasir {
namespace {

constexpr uint32_t kSequences = 3;

// One model on the CPU and on the GPU, with the same block numbers.
class BothRunners {
 public:
  BothRunners(const GoldenModel& model, uint32_t tokens, KvTypes types) {
    StepLimits limits;
    limits.max_rows = 64;
    limits.max_sequences = kSequences;
    limits.max_logits_rows = 8;
    RunnerOptions options;
    options.sequences = kSequences;
    options.tokens = tokens;
    options.types = types;
    options.limits = limits;
    cpu_ = MakeRunner(model.config, model.weights, team_, options);
    const KvLayout& layout = cpu_->kv_layout();
    block_count_ = kSequences * layout.BlocksFor(tokens);
    const std::vector<uint32_t> counts(layout.group_count(), block_count_);
    device_ = gpu::DeviceForTest();
    device_weights_ = *GpuModelRunner::SendWeights(model.weights, *device_);
    auto gpu = GpuModelRunner::Create(model.config, model.weights, device_weights_, layout, counts,
                                      kSequences, limits, *device_);
    KV_CHECK(gpu.ok());
    gpu_ = *std::move(gpu);
    for (uint32_t i = 0; i < kSequences; ++i) kv_.emplace_back(cpu_->kv_memory(), i, tokens);
    for (uint32_t g = 0; g < layout.group_count(); ++g) {
      const std::vector<std::byte> stale(layout.block_bytes(g), std::byte{0xFF});
      for (uint32_t b = 0; b < block_count_; ++b) gpu_->WriteKv(g, BlockId{b}, stale);
      WaitForCopies();
    }
  }

  const PlainKv& kv(uint32_t sequence) const { return kv_[sequence]; }

  void RunAndCompare(const Batch& batch, const std::string& what) {
    cpu_->Run(batch);
    const uint64_t waits = device_->wait_count();
    const uint64_t allocations = device_->allocation_count();
    const uint64_t graphs = device_->graph_launch_count();
    gpu_->Run(batch);
    uint32_t logits_row = 0;
    for (const BatchSequence& sequence : batch.sequences) {
      for (size_t i = sequence.logits_begin; i < sequence.tokens.size(); ++i, ++logits_row) {
        if (sequence.largest_only > 0) CompareLargest(logits_row, sequence.largest_only);
        if (sequence.may_read_all) gpu_->AllLogits(logits_row);
      }
    }
    EXPECT_EQ(device_->wait_count(), waits + 1) << what;
    EXPECT_EQ(device_->allocation_count(), allocations) << what;
    EXPECT_EQ(device_->graph_launch_count(), graphs + 2) << what << ": the layers and the head";
    for (uint32_t row = 0; row < batch.logits_row_count(); ++row) {
      const std::span<const float> cpu = cpu_->AllLogits(row).values;
      const std::span<const float> gpu = gpu_->AllLogits(row).values;
      size_t differ = 0;
      for (size_t i = 0; i < cpu.size(); ++i) {
        differ += std::memcmp(&cpu[i], &gpu[i], sizeof(float)) != 0 ? 1 : 0;
      }
      ASSERT_EQ(differ, 0u) << what << ", logits row " << row << " of " << cpu.size();
    }
  }

  // The largest logits, where only those are sent.
  void CompareLargest(uint32_t row, uint32_t count) {
    const LogitsRow rows[] = {cpu_->AllLogits(row), gpu_->logits_row(row)};
    std::vector<uint32_t> scratch(rows[0].values.size());
    std::vector<uint32_t> best[2];
    for (int i = 0; i < 2; ++i) {
      best[i].resize(rows[0].values.size());
      best[i].resize(TopK(rows[i], count, scratch, best[i]));
    }
    EXPECT_EQ(best[0], best[1]);
    for (const uint32_t index : best[0]) EXPECT_EQ(rows[0].values[index], rows[1].values[index]);
  }

  const StepCounters& totals() const { return gpu_->totals(); }
  // Kernels that the GPU has launched since the last call.
  uint64_t TakeLaunches() {
    const uint64_t before = std::exchange(launches_, gpu_->totals().launches);
    return launches_ - before;
  }

  void CompareKv(const std::string& what) {
    const KvLayout& layout = cpu_->kv_layout();
    for (uint32_t g = 0; g < layout.group_count(); ++g) {
      std::vector<std::byte> cpu(layout.block_bytes(g));
      std::vector<std::byte> gpu(layout.block_bytes(g));
      for (uint32_t b = 0; b < block_count_; ++b) {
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
  void WaitForCopies() {
    while (!gpu_->KvIsCopied()) {
    }
  }

  WorkerTeam team_{2};
  std::unique_ptr<gpu::Device> device_;
  gpu::Device::Memory device_weights_;
  std::unique_ptr<CpuModelRunner> cpu_;
  std::unique_ptr<GpuModelRunner> gpu_;
  std::vector<PlainKv> kv_;
  uint32_t block_count_ = 0;
  uint64_t launches_ = 0;
};

// A prompt in pieces beside a sequence that decodes and one that begins late.
void ExpectSameBits(const GoldenModel& model, uint32_t count, KvTypes types) {
  BothRunners runners(model, count, types);
  Rng rng(5);
  std::vector<TokenId> tokens(count);
  for (TokenId& token : tokens) {
    token = TokenId{static_cast<int32_t>(rng.Below(model.config.vocab_size))};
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
      sequence.largest_only = s == 1 ? step % 3 : s / 2;
      sequence.may_read_all = s == 2;
      sequence.kv = runners.kv(s).view(done[s]);
      batch.sequences.push_back(sequence);
      done[s] += size;
    }
    runners.RunAndCompare(batch, "step " + std::to_string(step));
    if (testing::Test::HasFatalFailure()) return;
  }
  runners.CompareKv("at the end");
}

const GoldenModel& Load(const TinyVariant& variant) {
  const std::string path = testing::TempDir() + "/gpu_" + variant.name + ".gguf";
  std::ofstream(path, std::ios::binary) << variant.file;
  const GoldenModel& model = LoadGoldenModel(path);
  std::filesystem::remove(path);  // It stays mapped.
  return model;
}

// Variants whose names contain one of `parts`; all if there are none.
void CheckVariants(KvTypes types, const std::vector<std::string>& parts) {
  size_t count = 0;
  for (const TinyVariant& variant : LoadTinyVariants()) {
    const auto is_in_name = [&](const std::string& part) {
      return variant.name.find(part) != std::string::npos;
    };
    if (variant.name.find("27b") != std::string::npos) continue;  // 62 layers take long.
    if (!parts.empty() && std::none_of(parts.begin(), parts.end(), is_in_name)) continue;
    SCOPED_TRACE(variant.name);
    ExpectSameBits(Load(variant), 280, types);  // Beyond every window, and across a border of 256.
    ++count;
  }
  EXPECT_GE(count, std::max<size_t>(parts.size(), 1));
}

TEST(GpuGate, EveryArchitecture) { CheckVariants({}, {}); }
// What the kernels for quantized KV meet in a way of its own: caps, windows, biases, odd widths.
TEST(GpuGate, Int8) {
  CheckVariants({KvType::kInt8, KvType::kInt8}, {"gemma2_caps", "head_80", "qwen2_untied"});
}
TEST(GpuGate, Int8KeysInt4Values) {
  CheckVariants({KvType::kInt8, KvType::kInt4}, {"gemma2_caps", "head_80"});
}
TEST(GpuGate, Int4) {
  CheckVariants({KvType::kInt4, KvType::kInt4}, {"gemma2_caps", "head_80", "qwen2_untied"});
}
TEST(GpuGate, Int4KeysHalfValues) {
  CheckVariants({KvType::kInt4, KvType::kF16}, {"gemma3_bools", "llama_tied"});
}

const GoldenModel& LoadTinyLlama() {
  for (const TinyVariant& variant : LoadTinyVariants()) {
    if (variant.name == "llama_tied") return Load(variant);
  }
  KV_CHECK(false);
}

TEST(GpuGate, TheOtherPairsOfKvTypes) {
  for (const KvTypes types :
       {KvTypes{KvType::kF16, KvType::kInt8}, KvTypes{KvType::kF16, KvType::kInt4},
        KvTypes{KvType::kInt8, KvType::kF16}, KvTypes{KvType::kInt4, KvType::kInt8}}) {
    CheckVariants(types, {"llama_tied"});
  }
}

const GoldenModel& LoadShape(const std::string& name, const TinyShape& shape) {
  TinyVariant variant;
  variant.name = name;
  variant.file = TinyModel("llama", shape);
  return Load(variant);
}

// Steps of 13 rows have room for four parts a row, and two blocks take them in turns.
TEST(GpuGate, ARowMaySeeMoreChunksThanItHasParts) {
  ExpectSameBits(LoadShape("long", {.layers = 1, .kv_heads = 1, .context = 2048}), 1600, {});
}

// The last logit is alone in its block, so the search for the two largest uses it as the threshold.
// In about half of those searches, more logits reach the threshold than the device can list.
TEST(GpuGate, TooManyLargeLogitsCostNoSecondWait) {
  ExpectSameBits(LoadShape("wide", {.layers = 1, .vocab = kLogitsBlock + 1, .context = 512}), 500,
                 {});
}

// docs/GPU.md lists them.
TEST(GpuGate, ALayerIsTenLaunches) {
  const GoldenModel& model = LoadTinyLlama();
  BothRunners runners(model, 32, {});
  const TokenId token{3};
  Batch batch;
  BatchSequence& sequence = batch.sequences.emplace_back();
  sequence.tokens = {&token, 1};
  for (uint32_t step = 0; step < 3; ++step) {
    sequence.start = step;
    sequence.kv = runners.kv(0).view(step);
    sequence.largest_only = step == 2 ? 1 : 0;
    runners.RunAndCompare(batch, "step");
    EXPECT_EQ(runners.TakeLaunches(), 10 * model.config.layer_count() + 4);
  }
  // Three tokens, each of which has K and V in half precision, and sees less than one unit of 16.
  const uint64_t token_bytes = 2 * sizeof(uint16_t) *
                               model.config.layers[0].Find<Attention>()->kv_width() *
                               model.config.layer_count();
  EXPECT_EQ(runners.totals().kv_written_bytes, 3 * token_bytes);
  EXPECT_EQ(runners.totals().kv_read_bytes, 3 * 16 * token_bytes);
}

TEST(GpuGate, AStepOfSmolLm2MovesTheDocumentedBytes) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path.has_value()) return;
  BothRunners runners(LoadGoldenModel(*path), 16, {});
  const TokenId token{3};
  Batch batch;
  batch.sequences.push_back({{&token, 1}, 0, 0, runners.kv(0).view(0)});
  runners.RunAndCompare(batch, "step");
  constexpr uint64_t kLayers = 30;
  constexpr uint64_t kLayerBytes = 2'304 + 345'600 + 207'360 + 2'304 + 1'105'920 + 552'960;
  constexpr uint64_t kHeadBytes = 2'304 + 30'081'024;
  EXPECT_EQ(runners.TakeLaunches(), 304u);
  EXPECT_EQ(runners.totals().weight_bytes, kLayers * kLayerBytes + kHeadBytes);
  EXPECT_EQ(runners.totals().kv_written_bytes, kLayers * 768);
  EXPECT_EQ(runners.totals().kv_read_bytes, kLayers * 768 * kUnitTokens);
}

TEST(GpuGate, AForkHasTheNewestKeys) {
  BothRunners(LoadTinyLlama(), 48, {KvType::kInt4, KvType::kInt4}).Fork();
}

TEST(GpuGate, KvIsCopiedWhileStepsRun) { BothRunners(LoadTinyLlama(), 32, {}).CopyWhileStepsRun(); }

TEST(GpuGate, AModelThatDoesNotFitIsRefusedWithTheNumbers) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path.has_value()) return;
  LoadedModelOptions options;
  options.gpu = gpu::DeviceKind::kSimulated;
  options.kv_bytes = uint64_t{1} << 50;
  const auto model = LoadedModel::Load(LoadGoldenModel(*path).file.bytes(), options);
  ASSERT_EQ(model.status().code(), StatusCode::kResourceExhausted);
  const std::string message(MessageOf(model.status()));
  for (const char* part : {"free", "for weights", "1073741824 MiB for KV", "--kv-memory"}) {
    EXPECT_NE(message.find(part), std::string::npos) << message;
  }
}

TEST(GpuGate, SmolLm2) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (path.has_value()) ExpectSameBits(LoadGoldenModel(*path), 24, {});
}
TEST(GpuGate, Gemma3) {
  const std::optional<std::string> path = GoldenModelPath(kGemma3);
  if (path.has_value()) ExpectSameBits(LoadGoldenModel(*path), 24, {});
}

}  // namespace
}  // namespace kvasir
