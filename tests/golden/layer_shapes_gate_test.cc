// Models whose layers differ in everything: their parts, the order of those, heads, widths, windows,
// RoPE and norms. The float64 reference judges the CPU's logits, and the CPU the GPU's bits.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <memory>
#include <nlohmann/json.hpp>
#include <string>
#include <utility>
#include <vector>

#include "base/json.h"
#include "gpu/device_for_test.h"
#include "model/config/report.h"
#include "model/gpu/runner.h"
#include "model/reference/forward.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/random_model.h"

namespace kvasir {
namespace {

constexpr uint32_t kUnevenTokens = 300;  // Beyond every window, and across a border of 256.
constexpr uint32_t kUnevenVocab = 48;

// Two shapes of KV. Layers 0 and 3 share one, with different numbers of query heads.
std::vector<Layer> LayersOfTwoGroups() {
  std::vector<Layer> layers = {
      {{Attending(2, 2, 16), Feeding(96)}},
      {{Feeding(32, Activation::kGeluTanh)}},
      {{Feeding(160, Activation::kSilu, /*fused=*/true), Attending(3, 1, 64, /*window=*/40)}},
      {{Attending(8, 2, 16)}},
      {{Feeding(64)}}};
  Attention& third = *layers[2].Find<Attention>();
  third.rope.dim = 24;
  third.rope.pairing = RopePairing::kHalves;
  third.qk_norm = third.fused_qkv = true;
  Attention& fourth = *layers[3].Find<Attention>();
  fourth.rope.dim = 0;
  fourth.qkv_bias = true;
  fourth.cap = 2.0;
  fourth.query_growth = {0.25, 50};
  return layers;
}

// Four shapes of KV, the widest in the middle.
std::vector<Layer> LayersOfFourGroups() {
  std::vector<Layer> layers = LayersOfTwoGroups();
  layers.insert(layers.begin() + 1, {{Attending(4, 4, 128), Feeding(32)}});
  layers.push_back({{Attending(2, 1, 32, /*window=*/17), Feeding(96)}});
  return layers;
}

// With a norm after one part and scales for two, so that all results join the stream as branches.
std::vector<Layer> WithOnePostNorm(std::vector<Layer> layers) {
  layers[0].parts[1].post_norm = "post_ffw_norm.weight";
  layers[0].parts[1].scale = 0.75;
  layers.back().parts[0].scale = 0.5;
  return layers;
}

// Gates, sinks, norms of all kinds, and KV that a layer with other query heads shares.
std::vector<Layer> LayersWithRareSettings() {
  std::vector<Layer> layers = {{{Attending(4, 2, 16), Feeding(32)}},
                               {{Attending(4, 2, 32, /*window=*/40), Feeding(32)}},
                               {{Attending(6, 2, 16)}},
                               {{Attending(2, 2, 32, /*window=*/40)}},
                               {{Attending(2, 2, 16), Feeding(32)}}};
  Attention& first = *layers[0].Find<Attention>();
  first.gate = AttentionGate::kInQueries;
  first.sinks = first.output_bias = true;
  Attention& second = *layers[1].Find<Attention>();
  second.qk_norm = second.qk_norm_across_heads = true;
  second.gate = AttentionGate::kOwnMatrix;
  Attention& third = *layers[2].Find<Attention>();
  third.v_from_k = third.v_norm = third.sinks = true;
  layers[3].Find<Attention>()->kv_layer = 1;
  layers[4].Find<Attention>()->kv_layer = 2;
  return layers;
}

class UnevenModel : public RandomModel {
 public:
  explicit UnevenModel(std::vector<Layer> layers)
      : RandomModel(std::move(layers), {.context = kUnevenTokens, .vocab = kUnevenVocab}),
        tokens_(RandomTokens(kUnevenTokens)) {}

  std::vector<std::vector<double>> ReferenceLogits() const {
    std::vector<uint32_t> positions;
    for (uint32_t p = 0; p < kUnevenTokens; ++p) positions.push_back(p);
    return *ReferenceModel(file(), config(), 1).Logits(tokens_, positions);
  }

  // The logits of positions from `from` on, in steps of `chunk` tokens.
  std::vector<float> CpuLogits(uint32_t chunk, uint32_t from, KvTypes types = {}) {
    const auto runner = Cpu(types);
    return Run(*runner, PlainKv(runner->kv_memory(), 0, kUnevenTokens), chunk, from);
  }

  StatusOr<std::vector<float>> GpuLogits(uint32_t chunk, uint32_t from, KvTypes types = {}) {
    const auto cpu = Cpu(types);
    const KvLayout& layout = cpu->kv_layout();
    const std::vector<uint32_t> counts(layout.group_count(), layout.BlocksFor(kUnevenTokens));
    const std::unique_ptr<gpu::Device> device = gpu::DeviceForTest();
    const GpuWeights sent = GpuWeights::Send(config(), weights(), *device).value();
    KV_ASSIGN_OR_RETURN(const auto runner,
                        GpuModelRunner::Create({config(), weights(), sent, *device}, layout, counts,
                                               1, cpu->limits()));
    return Run(*runner, PlainKv(cpu->kv_memory(), 0, kUnevenTokens), chunk, from);
  }

 private:
  std::unique_ptr<CpuModelRunner> Cpu(KvTypes types) {
    RunnerOptions options;
    options.tokens = kUnevenTokens;
    options.types = types;
    options.limits = {.max_rows = 100, .max_sequences = 1, .max_logits_rows = 100};
    return MakeRunner(config(), weights(), team_, options);
  }

  std::vector<float> Run(ModelRunner& runner, const PlainKv& kv, uint32_t chunk, uint32_t from) {
    std::vector<float> logits;
    RunInChunks(runner, kv, tokens_, chunk, from, [&](uint32_t, std::span<const float> row) {
      logits.insert(logits.end(), row.begin(), row.end());
    });
    return logits;
  }

  WorkerTeam team_{2};
  std::vector<TokenId> tokens_;
};

TEST(LayerShapes, TheCpuAgreesWithTheReferenceAtEveryPosition) {
  for (const auto& layers : {LayersOfTwoGroups(), LayersOfFourGroups(), LayersWithRareSettings(),
                             WithOnePostNorm(LayersOfFourGroups())}) {
    UnevenModel model(layers);
    const std::vector<std::vector<double>> expected = model.ReferenceLogits();
    const std::vector<float> logits = model.CpuLogits(100, 0);
    ASSERT_EQ(logits.size(), size_t{kUnevenTokens} * kUnevenVocab);
    for (size_t i = 0; i < logits.size(); ++i) {
      // Logits have a deviation near 1, and K and V are rounded to half precision.
      ASSERT_NEAR(logits[i], expected[i / kUnevenVocab][i % kUnevenVocab], 5e-3) << i;
    }
  }
}

// Steps of 100 rows drop the rows without logits; single rows are normalized by every worker.
TEST(LayerShapes, NoBitDependsOnTheSizeOfSteps) {
  for (const auto& layers :
       {LayersOfTwoGroups(), WithOnePostNorm(LayersOfFourGroups()), LayersWithRareSettings()}) {
    UnevenModel model(layers);
    for (const KvType type : kAllKvTypes) {
      const std::vector<float> wide = model.CpuLogits(100, kUnevenTokens - 3, {type, type});
      EXPECT_EQ(model.CpuLogits(1, kUnevenTokens - 3, {type, type}), wide) << KvTypeName(type);
      EXPECT_EQ(model.CpuLogits(7, kUnevenTokens - 3, {type, type}), wide) << KvTypeName(type);
    }
  }
}

TEST(LayerShapes, TheGpuGivesTheBitsOfTheCpu) {
  for (const auto& [layers, type] : {std::pair(LayersOfTwoGroups(), KvType::kF16),
                                     {WithOnePostNorm(LayersOfFourGroups()), KvType::kInt4},
                                     {LayersWithRareSettings(), KvType::kR8},
                                     {WithOnePostNorm(LayersWithRareSettings()), KvType::kInt4}}) {
    UnevenModel model(layers);
    const StatusOr<std::vector<float>> logits =
        model.GpuLogits(37, kUnevenTokens - 9, {type, type});
    ASSERT_TRUE(logits.ok()) << logits.status();
    EXPECT_EQ(*logits, model.CpuLogits(100, kUnevenTokens - 9, {type, type}));
  }
}

TEST(LayerShapes, OnlyTheLastKvOfAShapeCanBeShared) {
  const UnevenModel model(LayersWithRareSettings());
  ModelConfig config = model.config();
  config.layers[4].Find<Attention>()->kv_layer = 0;
  EXPECT_THAT(std::string(MessageOf(CheckModelConfig(model.file(), config))),
              testing::HasSubstr("layer 4 reads the KV of layer 0, which is not the last"));
}

TEST(LayerShapes, TheLayoutAndTheCostFollowFromTheParts) {
  const UnevenModel model(LayersOfFourGroups());
  std::vector<std::vector<uint32_t>> groups;
  for (const KvGroup& group : KvLayoutFor(model.config(), 16).groups)
    groups.push_back(group.layers);
  EXPECT_EQ(groups, (std::vector<std::vector<uint32_t>>{{0, 4}, {1}, {3}, {6}}));

  uint64_t weights = 0;  // Each weight of a layer's matrix is used once for a token.
  for (const GgufTensor& tensor : model.file().tensors()) {
    if (tensor.name.starts_with("blk.") && tensor.rows() > 1)
      weights += tensor.rows() * tensor.cols();
  }
  uint64_t macs = 0;
  for (const Layer& layer : model.config().layers) {
    for (const Part& part : layer.parts) macs += part.Cost(model.config().d_model).matrix_macs;
  }
  EXPECT_EQ(macs, weights);
}

TEST(LayerShapes, InspectShowsEveryShape) {
  ModelReport report;
  report.config = UnevenModel(LayersOfTwoGroups()).config();
  const std::string text = RenderText(report);
  for (const char* line :
       {"heads             2 of 16, KV heads 2; 3 of 64, KV heads 1; 8 of 16, KV heads 2\n",
        "feed-forward 96 (silu); feed-forward 32 (gelu_tanh); feed-forward 160 (silu);",
        "1 layer: full attention, no RoPE\n", "full layers       0, 3\n",
        "KV f16            512 bytes a token, 256 of them in layers with a window\n"}) {
    EXPECT_THAT(text, testing::HasSubstr(line));
  }
  Json layers = ReadJson(RenderJson(report))["config"]["layers"];
  EXPECT_EQ(layers[1]["parts"].size(), 1u);
  EXPECT_EQ(layers[2]["parts"][0]["d_ffn"], 160);
  EXPECT_EQ(layers[2]["parts"][1]["kind"], "attention");
  EXPECT_EQ(layers[2]["parts"][1]["head_dim"], 64);
}

}  // namespace
}  // namespace kvasir
