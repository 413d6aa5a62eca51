// The GPU's forward pass gives the CPU's bits: logits and KV, compared byte by byte. The GPU is simulated
// (gpu/device_for_test.h), so that this runs everywhere.
#include <gtest/gtest.h>

#include <algorithm>
#include <optional>
#include <string>
#include <vector>

#include "base/repeats_for_test.h"
#include "engine/loading/loaded_model.h"
#include "gpu/driver.h"
#include "tests/golden/both_runners.h"

namespace kvasir::gpu_gate {
namespace {

// Variants whose names contain one of `parts`; all if there are none.
void CheckVariants(KvTypes types, const std::vector<std::string>& parts) {
  size_t count = 0;
  PromptLengths lengths;
  for (const TinyVariant& variant : LoadTinyVariants()) {
    const auto is_in_name = [&](const std::string& part) {
      return variant.name.find(part) != std::string::npos;
    };
    if (variant.name.find("27b") != std::string::npos) continue;  // 62 layers take long.
    if (!parts.empty() && std::none_of(parts.begin(), parts.end(), is_in_name)) continue;
    SCOPED_TRACE(variant.name);
    const GoldenModel& model = Load(variant);
    ExpectSameBits(model, lengths.For(model.config), types);
    ++count;
  }
  EXPECT_GE(count, std::max<size_t>(parts.size(), 1));
}

TEST(GpuGate, EveryArchitecture) { CheckVariants({}, {}); }
// What the kernels for quantized KV meet in a way of its own: caps, windows, biases, odd widths.
TEST(GpuGate, R8) {
  CheckVariants({KvType::kR8, KvType::kR8}, {"gemma2_caps", "head_80", "qwen2_untied"});
}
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

// The first piece of a tile joins several chunks, and the others leave a state for each.
TEST(GpuGate, ATileMayHaveSeveralPieces) {
  ExpectSameBits(LoadShape("long", {.layers = 1, .kv_heads = 1, .context = 2048}), 1600, {});
}

// The kernels are not run, which would take long.
TEST(GpuGate, TheLargestStepFitsTheGrids) {
  constexpr uint32_t kRows = 65536;
  static int invalid_grids = 0;
  gpu::Driver driver = gpu::SimulatedDriver();
  driver.cuLaunchKernel = [](void*, unsigned x, unsigned y, unsigned, unsigned, unsigned, unsigned,
                             unsigned, void*, void**, void**) {
    invalid_grids += x > 0x7FFFFFFF || y > 65535 ? 1 : 0;
    return 0;
  };
  const std::unique_ptr<gpu::Device> device = gpu::Device::Open(driver).value();
  const GoldenModel& model = LoadShape("largest", {.layers = 1, .context = kRows, .q8_head = true});
  const KvMemory memory = PlainMemory(model.config, 1, kRows, 16, {KvType::kInt4, KvType::kInt4});
  const GpuWeights weights = GpuWeights::Send(model.config, model.weights, *device).value();
  const uint32_t blocks = memory.layout().BlocksFor(kRows);
  const auto runner = GpuModelRunner::Create({model.config, model.weights, weights, *device},
                                             memory.layout(), {&blocks, 1}, 1, {kRows, 1, kRows})
                          .value();
  const std::vector<TokenId> tokens(kRows, TokenId{3});
  const PlainKv kv(memory, 0, kRows);
  Batch batch;
  batch.sequences.push_back({tokens, 0, 0, kv.view(0)});
  runner->Run(batch);
  EXPECT_EQ(runner->totals().launches, 11u + 5u + 2u);
  EXPECT_EQ(invalid_grids, 0);
}

// The last logit is alone in its block.
TEST(GpuGate, TheBestLogitsOfSeveralBlocks) {
  ExpectSameBits(LoadShape("wide", {.layers = 1, .vocab = 9 * kLogitsBlock + 1, .context = 512}),
                 100, {});
}

// docs/dev/GPU_KERNELS.md lists them.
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
    sequence.best.count = step == 2 ? 8 : 0;
    runners.RunAndCompare(batch, "step");
    EXPECT_EQ(runners.TakeLaunches(), 10 * model.config.layer_count() + 5 + (step == 0 ? 1 : 0));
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
  EXPECT_EQ(runners.TakeLaunches(), 306u);
  EXPECT_EQ(runners.totals().weight_bytes, kLayers * kLayerBytes + kHeadBytes);
  EXPECT_EQ(runners.totals().kv_written_bytes, kLayers * 768);
  EXPECT_EQ(runners.totals().kv_read_bytes, kLayers * 768 * kUnitTokens);
}

TEST(GpuGate, HiddenStatesAreThoseOfTheCpu) {
  BothRunners(LoadTinyLlama(), 32, {}).CompareHiddenStates();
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

// AStepOfSmolLm2MovesTheDocumentedBytes compares all its layers.
TEST(GpuGate, SmolLm2) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path.has_value()) return;
  const std::string bytes = FirstLayersOf(*path, 2);
  ExpectSameBits(LoadFromBytes(BytesOf(bytes)), 24, {});
}
TEST(GpuGate, Gemma3) {
  if (SkipsRepeat()) return;
  const std::optional<std::string> path = GoldenModelPath(kGemma3);
  if (path.has_value()) ExpectSameBits(LoadGoldenModel(*path), 24, {});
}

}  // namespace
}  // namespace kvasir::gpu_gate
