// The invariance gate for LoRA adapters that are not merged.
//
// A sequence has the same KV and logits alone and among others with other adapters, in any chunks,
// on any number of threads and on every instruction set. Rows that no adapter changes have the bits
// of a runner without adapters. The float64 reference judges the values.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <numeric>

#include "base/rng.h"
#include "kernels/simd/isa.h"
#include "model/hybrid_for_test.h"
#include "model/reference/forward.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/random_adapter.h"
#include "tests/golden/real_heads.h"
#include "tests/golden/tiny_variants.h"

namespace kvasir {
namespace {

class AdaptedModel {
 public:
  using Choices = std::vector<std::optional<BatchAdapter>>;
  static constexpr uint32_t kTokens = 40;
  static constexpr uint32_t kFirstLogits = kTokens - 3;

  struct Result {
    std::vector<float> kv_before;  // The first 16 tokens'.
    std::vector<float> kv;
    std::vector<float> logits;
  };

  AdaptedModel(const GgufFile& file, const ModelConfig& config, const Weights& weights)
      : file_(file), config_(config), weights_(weights), tokens_(kTokens) {
    WorkerTeam team(1);
    for (const uint32_t rank : {5u, 40u}) {
      sources_.push_back(RandomAdapter(config, weights, rank));
      adapters_.push_back(*AdapterWeights::Load(sources_.back(), config, weights, team));
    }
    Rng rng(3);
    for (TokenId& token : tokens_) {
      token = TokenId{static_cast<int32_t>(rng.Below(config.vocab_size))};
    }
  }

  void ExpectInvariance() const {
    const Choices choices = {std::nullopt, BatchAdapter{0, 1.0f, 0}, BatchAdapter{0, 1.0f, 21},
                             BatchAdapter{1, 0.5f, 16}, BatchAdapter{1, -1.0f, kTokens - 1}};
    std::vector<Result> alone;
    for (const std::optional<BatchAdapter>& choice : choices) {
      alone.push_back(Run({choice}, 2, kTokens)[0]);
      if (!choice.has_value()) continue;
      EXPECT_FALSE(AreEqual(alone.back().logits, alone[0].logits));
      EXPECT_EQ(AreEqual(alone.back().kv_before, alone[0].kv_before), choice->start >= 16);
    }
    for (const Isa isa : SupportedIsas()) {
      SCOPED_TRACE(IsaName(isa));
      SetActiveIsa(isa);
      const std::vector<Result> together = Run(choices, isa == Isa::kScalar ? 1 : 3, 0);
      SetActiveIsa(SupportedIsas().back());
      for (size_t i = 0; i < choices.size(); ++i) {
        EXPECT_TRUE(AreEqual(together[i].kv, alone[i].kv)) << "KV of sequence " << i;
        EXPECT_TRUE(AreEqual(together[i].logits, alone[i].logits)) << "logits of sequence " << i;
      }
    }
  }

  // REQUIRES: the base has float weights.
  void ExpectLogitsOfReference() const {
    const BatchAdapter choice = {1, 1.5f, 21};
    const std::vector<float> adapted = Run({choice}, 1, kTokens)[0].logits;
    const std::vector<float> plain = Run({std::nullopt}, 1, kTokens)[0].logits;
    ReferenceModel reference(file_, config_, 1);
    ASSERT_TRUE(reference.SetAdapter(sources_[choice.id], choice.scale, choice.start).ok());
    const uint32_t positions[] = {kTokens - 1};
    const std::vector<double> expected = reference.Logits(tokens_, positions)->back();
    const auto distance = [&](std::span<const float> logits) {
      return std::sqrt(std::transform_reduce(expected.begin(), expected.end(),
                                             logits.last(expected.size()).begin(), 0.0, std::plus(),
                                             [](double a, double b) { return (a - b) * (a - b); }));
    };
    EXPECT_LT(distance(adapted), distance(plain) / 20);
  }

 private:
  static bool AreEqual(std::span<const float> a, std::span<const float> b) {
    return std::ranges::equal(std::as_bytes(a), std::as_bytes(b));
  }

  // One sequence for each choice, all in each step. A `chunk` of 0 means random lengths.
  std::vector<Result> Run(const Choices& choices, int threads, uint32_t chunk) const {
    const auto count = static_cast<uint32_t>(choices.size());
    WorkerTeam team(threads);
    RunnerOptions options;
    options.sequences = count;
    options.tokens = kTokens;
    options.limits = {.max_rows = 128, .max_sequences = 8, .max_logits_rows = 16};
    const auto runner = MakeRunner(config_, weights_, team, options);
    if (choices.back().has_value()) KV_CHECK(runner->UseAdapters(adapters_).ok());
    std::vector<PlainKv> kvs;
    for (uint32_t i = 0; i < count; ++i) kvs.emplace_back(runner->kv_memory(), i, kTokens);
    std::vector<Result> results(count);
    std::vector<uint32_t> done(count);
    Rng rng(static_cast<uint64_t>(threads));
    while (std::ranges::min(done) < kTokens) {
      Batch batch;
      std::vector<uint32_t> owners;  // For each row of logits.
      for (uint32_t n = 0, i = static_cast<uint32_t>(rng.Below(count)); n < count; ++n) {
        i = (i + 1) % count;
        const auto random = static_cast<uint32_t>(rng.Below(2) == 0 ? 1 : rng.Between(1, 20));
        const uint32_t start = done[i];
        done[i] = std::min(kTokens, start + (chunk != 0 ? chunk : random));
        if (done[i] == start) continue;
        const uint32_t first_logits = std::clamp(kFirstLogits, start, done[i]);
        BatchSequence& sequence = batch.sequences.emplace_back();
        sequence = {std::span(tokens_).subspan(start, done[i] - start), start, first_logits - start,
                    kvs[i].view(start, done[i])};
        sequence.adapter = choices[i];
        owners.insert(owners.end(), done[i] - first_logits, i);
      }
      runner->Run(batch);
      for (uint32_t row = 0; row < owners.size(); ++row) {
        std::ranges::copy(runner->logits(row), std::back_inserter(results[owners[row]].logits));
      }
    }
    for (uint32_t i = 0; i < count; ++i) {
      results[i].kv_before = StoredKv(runner->kv_memory(), kvs[i], 0, 16);
      results[i].kv = StoredKv(runner->kv_memory(), kvs[i], 0, kTokens);
    }
    return results;
  }

  const GgufFile& file_;
  const ModelConfig& config_;
  const Weights& weights_;
  std::vector<TokenId> tokens_;
  std::vector<AdapterSource> sources_;
  std::vector<AdapterWeights> adapters_;
};

TEST(InvarianceGate, AdaptersInEveryArchitecture) {
  for (const TinyVariant& variant : LoadTinyVariants()) {
    if (variant.name.find("27b") != std::string::npos) continue;  // It is deep.
    SCOPED_TRACE(variant.name);
    const GoldenModel base = LoadFromBytes(BytesOf(variant.file));
    const AdaptedModel model(base.gguf, base.config, base.weights);
    model.ExpectInvariance();
    if (!variant.is_quantized) model.ExpectLogitsOfReference();
  }
}

TEST(InvarianceGate, AdaptersInEveryKindAndFormat) {
  for (const WeightFormat format : {WeightFormat::kF32, WeightFormat::kQ8_0, WeightFormat::kR8}) {
    for (const Operation& kind : KindsForR8()) {
      SCOPED_TRACE(fmt::format("kind {}, {}", kind.index(), TraitsOf(format).name));
      const RandomHybrid base(kind, format);
      const AdaptedModel model(base.file(), base.config(), base.weights());
      model.ExpectInvariance();
      if (format == WeightFormat::kF32) model.ExpectLogitsOfReference();
    }
  }
}

TEST(InvarianceGate, AdaptersWithRealHeads) {
  for (const GoldenModel* base : {&LoadRealHeads("gemma4", Gemma4Keys(), WeightFormat::kR8),
                                  &LoadRealHeads("latent_5", LatentKeys(5))}) {
    AdaptedModel(base->gguf, base->config, base->weights).ExpectInvariance();
  }
}

}  // namespace
}  // namespace kvasir
