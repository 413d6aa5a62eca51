// Experts, recurrent parts, images and the rarer settings give the CPU's bits on the GPU, which is
// simulated (gpu/device_for_test.h). tests/e2e/gpu_families_test.py goes through whole families.
#include <gtest/gtest.h>

#include <limits>
#include <string>
#include <vector>

#include "tests/golden/both_runners.h"
#include "tests/golden/random_model.h"
#include "tests/golden/real_heads.h"

namespace kvasir::gpu_gate {
namespace {

Part Normed(Operation operation) { return {"ffn_norm.weight", std::move(operation)}; }

// Every setting occurs in one of them.
std::vector<Experts> ExpertVariants() {
  const Routing grouped = {18, 3, ExpertScoring::kSigmoid, 3, 2, true, 1.8};
  const Routing plain = {.count = 5, .used = 2, .normalizes = false};
  return {{.routing = plain, .width = 64, .shared_width = 192, .shared_gate = true},
          {.routing = grouped, .width = 64, .choice_bias = true, .shared_width = 64},
          {.routing = {4, 3}, .width = 320, .activation = Activation::kClampedSilu, .biases = true},
          {.routing = {70, 35},
           .width = 64,
           .activation = Activation::kSquaredRelu,
           .shared_width = 64},
          {.routing = plain,
           .width = 64,
           .shared_width = 64,
           .gate_cap = 0.5,
           .up_cap = 0.75,
           .gate_up_scales = true,
           .down_scales = true},
          {.routing = {6, 2},
           .width = 64,
           .activation = Activation::kGeluTanh,
           .fused_gate_up = true,
           .shared_width = 64,
           .beside_dense = true}};
}

// The first layer's experts get all rows, and the second one's only those with logits.
TEST(GpuKinds, ExpertsWithEverySetting) {
  const std::vector<WeightFormat> mixes[] = {
      {WeightFormat::kR8}, {WeightFormat::kF16, WeightFormat::kQ8_0, WeightFormat::kQ4_0}};
  size_t index = 0;
  for (const Experts& experts : ExpertVariants()) {
    SCOPED_TRACE(index);
    const RandomModel model({{{Normed(experts)}}, {{Attending(2, 1, 32), Normed(experts)}}},
                            {.formats = mixes[index++ % 2]});
    ExpectSameBits(model.config(), model.weights(), 48, {});
  }
}

TEST(GpuKinds, ExpertsWithEqualOrBrokenScores) {
  for (const float logit : {0.0F, std::numeric_limits<float>::quiet_NaN()}) {
    RandomModelOptions options;
    options.edit = [&](std::string_view name, std::vector<float>& values) {
      if (name.ends_with("ffn_gate_inp.weight"))
        std::fill(values.begin() + 64, values.end(), logit);
    };
    for (const Experts& experts : {ExpertVariants()[0], ExpertVariants()[1]}) {
      RandomModel model({{{Attending(2, 1, 32), Normed(experts)}}}, options);
      const std::vector<TokenId> tokens = model.RandomTokens(40);
      BothRunners runners(model.config(), model.weights(), {.tokens = 40, .logits_rows = 40});
      runners.RunAndCompare({{{tokens, 0, 0, runners.kv(0).view(0)}}}, "all rows choose alike");
    }
  }
}

std::vector<Operation> RecurrentVariants() {
  return {DeltaRule{.heads = {4, 32, 2, 16}, .taps = 4},
          DeltaRule{.heads = {6, 48, 3, 32}, .taps = 2, .grouped = true, .sigmoid_gate = true},
          DeltaRule{.heads = {4, 128, 2, 128}, .taps = 4, .fused = true},
          Mamba2{.heads = {6, 16, 2, 32}, .taps = 4},
          Mamba2{.heads = {10, 64, 1, 128}, .taps = 16, .convolution_bias = false},
          ShortConvolution{.width = 576, .taps = 3}};
}

// The last one ends the step's first half.
TEST(GpuKinds, RecurrentPartsAndTheirStates) {
  size_t index = 0;
  for (const Operation& kind : RecurrentVariants()) {
    SCOPED_TRACE(index++);
    const RandomModel model(
        {{{Normed(kind)}}, {{Attending(2, 1, 32)}}, {{{"attn_norm.weight", kind}, Feeding(32)}}},
        {.formats = {WeightFormat::kQ8_0, WeightFormat::kQ8_0, WeightFormat::kF16}});
    ExpectSameBits(model.config(), model.weights(), 56, {});
  }
}

// Heads of 256 and 512, shared KV, v from k, and a scale of the sum.
TEST(GpuKinds, TheHeadsOfGemma4) {
  const GoldenModel& model = LoadRealHeads("gemma4", Gemma4Keys());
  for (const KvType type : kAllKvTypes) {
    SCOPED_TRACE(KvTypeName(type));
    ExpectSameBits(model.config, model.weights, 41, {type, type}, gpu::SmallDeviceForTest());
  }
}

TEST(GpuKinds, GatesOfAttentionAndPartsWithoutANorm) {
  for (const AttentionGate gate :
       {AttentionGate::kOwnMatrix, AttentionGate::kInQueries, AttentionGate::kOneForEachHead}) {
    Part attention = Attending(6, 2, 16);
    std::get<Attention>(attention.operation).gate = gate;
    Part feeding = Feeding(32, Activation::kSquaredRelu);
    feeding.norm = {};
    feeding.post_norm = "post_ffw_norm.weight";
    feeding.post_norm_eps = 0.25F;
    RandomModel model({{{attention, feeding}}, {{attention}}});
    ModelConfig config = model.config();
    config.embedding_norm = true;
    config.embedding_scale = 1.5;
    ExpectSameBits(config, model.weights(), 48, {});
  }
}

// An image across the border of a chunk, with vectors for both layers, beside text. Then a later token.
TEST(GpuKinds, ImagesWithAGridOrWholeAttention) {
  constexpr uint32_t kBegin = 245, kRows = 24, kEnd = 276;
  for (const uint32_t depth : {1U, 3U}) {
    for (const double scale : {1.0, 0.5}) {
      Part scaled = Feeding(32);
      scaled.scale = scale;
      RandomModel model(
          {{{Attending(2, 1, 32, /*window=*/20), scaled}}, {{Attending(2, 1, 32), Feeding(32)}}});
      ModelConfig config = model.config();
      config.images.line_pairs = config.images.column_pairs = 4;
      config.images.bidirectional = scale == 1 ? ImageInput::Bidirectional::kAllLayers
                                               : ImageInput::Bidirectional::kWindowLayers;
      Rng rng(depth);
      std::vector<float> values(size_t{kRows} * depth * config.d_model);
      for (float& value : values) value = rng.Normal();
      const BatchImage image = {kBegin, kRows, 6, values};
      const std::vector<TokenId> tokens = model.RandomTokens(kEnd + 1);
      BothRunners runners(config, model.weights(),
                          {.tokens = kEnd + 1, .types = {KvType::kR8, KvType::kR8}});
      runners.ComputeOnCpu(0, std::span(tokens).first(240));
      for (const auto& [start, end] : {std::pair(240U, kEnd), {kEnd, kEnd + 1}}) {
        Batch batch = {{{std::span(tokens).first(3), 0, 2, runners.kv(1).view(0)},
                        {std::span(tokens).subspan(start, end - start), start, end - start - 1,
                         runners.kv(0).view(start)}}};
        batch.sequences[1].images = {&image, 1};
        runners.RunAndCompareLogits(
            batch, fmt::format("depth {}, scale {}, from {}", depth, scale, start));
      }
      runners.CompareKv("behind the image");
    }
  }
}

TEST(GpuKinds, ADraftHeadGetsTheHiddenStatesOfAllRows) {
  RandomModel model({{{Attending(2, 1, 32), Feeding(32)}}});
  const std::vector<TokenId> tokens = model.RandomTokens(20);
  BothRunners runners(model.config(), model.weights(), {});
  for (const uint32_t reported : {2U, 20U}) {
    runners.CompareReportedStates(
        {{{tokens, 0, 18, runners.kv(0).view(0)}, {tokens, 0, 17, runners.kv(1).view(0)}}},
        reported);
  }
}

}  // namespace
}  // namespace kvasir::gpu_gate
