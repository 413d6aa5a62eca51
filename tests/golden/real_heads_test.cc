// Gemma 4 and latent attention with the head sizes of released models, against the float64 reference,
// and what released files of these families may hold. invariance_gate_test.cc checks their bits.
#include "tests/golden/real_heads.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cmath>
#include <numeric>
#include <string>
#include <utility>
#include <vector>

#include "model/config/report.h"
#include "model/gpu/support.h"
#include "model/reference/forward.h"

namespace kvasir {
namespace {

// The root of the mean squared difference between all logits and the reference's, which deviate by 1.
double DistanceFromReference(const GoldenModel& model, uint32_t count, KvTypes types = {}) {
  const std::vector<TokenId> tokens = RealHeadsTokens(count);
  std::vector<uint32_t> positions(count);
  std::iota(positions.begin(), positions.end(), 0u);
  const auto expected = *ReferenceModel(model.gguf, model.config, 1).Logits(tokens, positions);
  WorkerTeam team(2);
  RunnerOptions options;
  options.tokens = count;
  options.types = types;
  options.limits = {.max_rows = 50, .max_sequences = 1, .max_logits_rows = 50};
  const auto runner = MakeRunner(model.config, model.weights, team, options);
  double squares = 0;
  uint32_t rows = 0;
  RunInChunks(*runner, PlainKv(runner->kv_memory(), 0, count), tokens, 50, 0,
              [&](uint32_t position, std::span<const float> logits) {
                ++rows;
                for (size_t i = 0; i < logits.size(); ++i) {
                  squares += std::pow(logits[i] - expected[position][i], 2);
                }
              });
  EXPECT_EQ(rows, count);
  return std::sqrt(squares / (count * kRealHeadsVocab));
}

std::string RefusalOf(const std::string& bytes) {
  return std::string(MessageOf(ReadModelConfig(*GgufFile::Parse(BytesOf(bytes))).status()));
}

// Quantized weights multiply activations of 8 bits, which the reference does not round.
TEST(RealHeads, Gemma4AgreesWithTheReference) {
  const GoldenModel& exact = LoadRealHeads("gemma4", Gemma4Keys(), WeightFormat::kF16);
  EXPECT_LT(DistanceFromReference(exact, 270), 2e-3);
  EXPECT_LT(DistanceFromReference(exact, 60, {KvType::kInt8, KvType::kInt8}), 0.03);
  EXPECT_LT(DistanceFromReference(exact, 60, {KvType::kR8, KvType::kR8}), 0.06);
  EXPECT_LT(DistanceFromReference(LoadRealHeads("gemma4", Gemma4Keys(), WeightFormat::kQ4_0), 60),
            0.06);
}

TEST(RealHeads, LatentAttentionAgreesWithTheReference) {
  EXPECT_LT(DistanceFromReference(
                LoadRealHeads("latent_3", LatentKeys(3, /*q_rank=*/0), WeightFormat::kF16), 270),
            2e-3);
  EXPECT_LT(
      DistanceFromReference(LoadRealHeads("latent_128", LatentKeys(128), WeightFormat::kQ4_0), 20),
      0.06);
}

TEST(RealHeads, TheCacheHoldsLatentAndSharedKvOnce) {
  const ModelConfig& latent = LoadRealHeads("latent_5", LatentKeys(5)).config;
  EXPECT_EQ(KvLayoutFor(latent, 16).bytes_per_token(), 2u * 576 * 2);
  EXPECT_EQ(KvBytesPerToken(latent, KvType::kF16), 2u * 576 * 2);
  const ModelConfig& gemma = LoadRealHeads("gemma4", Gemma4Keys()).config;
  EXPECT_EQ(KvLayoutFor(gemma, 16).bytes_per_token(), 2u * 2 * (256 + 512) * 2);
}

TEST(RealHeads, LatentAttentionRefusesQuantizedKv) {
  ModelReport report;
  report.config = LoadRealHeads("latent_5", LatentKeys(5)).config;
  for (const KvTypes types :
       {KvTypes{KvType::kInt8, KvType::kInt8}, {KvType::kF16, KvType::kInt4}}) {
    EXPECT_THAT(std::string(MessageOf(KvLayoutFor(*report.config, 16, types).Validate())),
                testing::HasSubstr("use --kv-type f16"));
  }
  EXPECT_THAT(RenderText(report),
              testing::HasSubstr("KV int8           not with latent attention"));
}

TEST(RealHeads, TheGpuRefusesLatentOrWiderOnes) {
  const auto refusal = [](const ModelConfig& config) {
    return std::string(MessageOf(CheckGpuSupport(config)));
  };
  EXPECT_THAT(refusal(LoadRealHeads("latent_5", LatentKeys(5)).config),
              testing::HasSubstr("'latent_kv_rank'; use --device cpu"));
  const std::string wide = TinyModel("llama", {.heads = 2, .head_dim = 528});
  const ModelConfig config = *ReadModelConfig(*GgufFile::Parse(BytesOf(wide)));
  EXPECT_THAT(refusal(config), testing::HasSubstr("at most 512 dimensions, not of 528"));
}

// A prompt needs only the KV, and layers that share it add none.
TEST(RealHeads, RowsWithoutLogitsSkipTheLayersThatShareKv) {
  const GoldenModel& model = LoadRealHeads("gemma4", Gemma4Keys());
  WorkerTeam team(1);
  const auto runner = MakeRunner(model.config, model.weights, team, {});
  const PlainKv kv(runner->kv_memory(), 0, 2048);
  const std::vector<TokenId> tokens = RealHeadsTokens(192);
  Batch batch;
  batch.sequences = {{tokens, 0, 192, kv.view(0)}};
  runner->Run(batch);
  const uint64_t without_logits = runner->last_step().kv_read_bytes;
  batch.sequences[0].logits_begin = 191;
  runner->Run(batch);
  // One more row reads the KV at most twice, where all rows would read it tile after tile.
  const uint64_t all_kv = 192 * runner->kv_layout().bytes_per_token();
  EXPECT_GT(runner->last_step().kv_read_bytes, without_logits);
  EXPECT_LT(runner->last_step().kv_read_bytes, without_logits + 2 * all_kv);
}

TEST(RealHeads, TensorsThatReleasedFilesHoldInVainAreSkipped) {
  const std::string zeros(kRealHeadsWidth * sizeof(float), '\0');
  const auto with = [&](GgufWriter keys, std::string_view name) {
    keys.Tensor(name, {kRealHeadsWidth}, 0, zeros);
    return RefusalOf(WithRandomTensors(std::move(keys), WeightFormat::kQ8_0));
  };
  for (const char* name :
       {"blk.2.attn_k.weight", "blk.3.attn_v.weight", "blk.3.attn_k_norm.weight"}) {
    EXPECT_EQ(with(Gemma4Keys(), name), "") << name;
  }
  EXPECT_EQ(with(LatentKeys(2), "blk.1.attn_kv_b.weight"), "");
  EXPECT_THAT(with(Gemma4Keys(), "blk.3.attn_sinks.weight"), testing::HasSubstr("not supported"));
}

TEST(RealHeads, FilesThatCannotRunSayWhy) {
  EXPECT_THAT(RefusalOf(Gemma4Keys(/*shared=*/4).Finish()),
              testing::HasSubstr("layer 0 would read KV that no layer of this file keeps"));
  EXPECT_THAT(RefusalOf(RealHeadsKeys("deepseek2", {}).Finish()),
              testing::HasSubstr("use a newer conversion"));
  EXPECT_THAT(RefusalOf(LatentKeys(2, 96, /*kv_rank=*/1024).Finish()),
              testing::HasSubstr("head dimension of 1088"));
}

}  // namespace
}  // namespace kvasir
