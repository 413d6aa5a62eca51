#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <numeric>
#include <string>
#include <vector>

#include "kernels/simd/isa.h"
#include "model/hybrid_for_test.h"
#include "model/reference/forward.h"
#include "model/testing/whole_digest.h"

namespace kvasir {
namespace {

constexpr uint32_t kRoutedTokens = RandomHybrid::kContext;

// Every setting occurs in one of them.
std::vector<Experts> VariantsOfExperts() {
  const Routing grouped = {18, 3, ExpertScoring::kSigmoid, 3, 2, true, 1.8};
  const Routing plain = {.count = 5, .used = 2, .normalizes = false};
  return {{.routing = plain, .width = 32, .shared_width = 96, .shared_gate = true},
          {.routing = grouped, .width = 64, .choice_bias = true, .shared_width = 32},
          {.routing = {4, 3}, .width = 96, .activation = Activation::kClampedSilu, .biases = true},
          {.routing = plain, .width = 32, .activation = Activation::kSquaredRelu},
          {.routing = {6, 2},
           .width = 32,
           .activation = Activation::kGeluTanh,
           .fused_gate_up = true,
           .shared_width = 64,
           .beside_dense = true}};
}

// The logits of one text, computed in steps of `chunk` tokens beside `others` other texts.
std::vector<float> RoutedLogits(const RandomHybrid& model, int threads, uint32_t chunk,
                                uint32_t others = 0) {
  WorkerTeam team(threads);
  const auto runner = model.Runner(team, others + 1);
  std::vector<PlainKv> kv;
  std::vector<std::vector<TokenId>> texts;
  for (uint32_t s = 0; s <= others; ++s) {
    kv.emplace_back(runner->kv_memory(), s, kRoutedTokens);
    texts.push_back(RandomHybrid::Text(others - s + 1, kRoutedTokens));
  }
  std::vector<float> logits;
  for (uint32_t start = 0; start < kRoutedTokens; start += chunk) {
    const uint32_t count = std::min(chunk, kRoutedTokens - start);
    Batch batch;
    for (uint32_t s = 0; s <= others; ++s) {
      batch.sequences.push_back(
          {std::span(texts[s]).subspan(start, count), start, 0, kv[s].view(start, start + count)});
    }
    runner->Run(batch);
    for (uint32_t row = others * count; row < (others + 1) * count; ++row) {
      logits.insert(logits.end(), runner->logits(row).begin(), runner->logits(row).end());
    }
  }
  return logits;
}

// The bytes of an expert are NaN until they are verified.
TEST(CpuExperts, PagedExpertsAreRequestedAndVerifiedBeforeTheyAreRead) {
  for (const Experts& experts : VariantsOfExperts()) {
    const RandomHybrid model(experts);
    const size_t size = Weights::Outline(model.file(), model.config()).packed_bytes();
    const HugeBuffer disk = *HugeBuffer::Allocate(size), mapped = *HugeBuffer::Allocate(size);
    WorkerTeam team(2);
    const auto write = [&](uint64_t offset, std::span<const std::byte> bytes) {
      std::ranges::copy(bytes, disk.data() + offset);
      return OkStatus();
    };
    EXPECT_EQ(*Weights::Repack(model.file(), model.config(), team, {}, write),
              ModelDigest(model.file()));
    std::ranges::fill(mapped.bytes(), std::byte{0xff});
    std::vector<bool> requested(size);
    const auto request = [&](std::span<const std::byte> range, bool /*in_bulk*/) {
      std::fill_n(requested.begin() + (range.data() - mapped.data()), range.size(), true);
    };
    const auto verify = [&](std::span<const std::byte> range) {
      const size_t at =
          reinterpret_cast<uintptr_t>(range.data()) - reinterpret_cast<uintptr_t>(mapped.data());
      if (at < size && requested[at])
        std::copy_n(disk.data() + at, range.size(), mapped.data() + at);
    };
    WeightsLoadOptions loading;
    loading.repacked = [&](const ModelConfig&, WorkerTeam&) {
      return std::optional(RepackedWeights{
          mapped.bytes(), disk.bytes(), {}, ExpertPaging{request, verify}, nullptr});
    };
    const RandomHybrid paged(experts, WeightFormat::kF32, 64, loading);
    EXPECT_EQ(RoutedLogits(paged, 1, 5), RoutedLogits(model, 1, kRoutedTokens));
  }
}

TEST(CpuExperts, EveryVariantAgreesWithTheReference) {
  std::vector<uint32_t> positions(kRoutedTokens);
  std::iota(positions.begin(), positions.end(), 0u);
  std::vector<Operation> kinds = {FeedForward{64, Activation::kSquaredRelu}};
  for (const Experts& experts : VariantsOfExperts()) kinds.emplace_back(experts);
  for (size_t kind = 0; kind < kinds.size(); ++kind) {
    const RandomHybrid model(kinds[kind]);
    const auto expected = *ReferenceModel(model.file(), model.config(), 1)
                               .Logits(RandomHybrid::Text(1, kRoutedTokens), positions);
    const std::vector<float> logits = RoutedLogits(model, 2, kRoutedTokens);
    for (size_t i = 0; i < logits.size(); ++i) {
      // Logits have a deviation near 1, and K and V are rounded to half precision.
      ASSERT_NEAR(logits[i], expected[i / RandomHybrid::kVocab][i % RandomHybrid::kVocab], 5e-3)
          << "kind " << kind << ", logit " << i;
    }
  }
}

// With 256 rows, a shared expert has two groups.
TEST(CpuExperts, NoBitDependsOnOtherRowsThreadsOrTheInstructionSet) {
  const Isa active = ActiveIsa();
  for (const Experts& experts : VariantsOfExperts()) {
    for (const WeightFormat format : {WeightFormat::kBF16, WeightFormat::kQ4_0}) {
      const RandomHybrid model(experts, format);
      SetActiveIsa(active);
      const std::vector<float> expected = RoutedLogits(model, 1, 1);
      for (const Isa isa : SupportedIsas()) {
        SetActiveIsa(isa);
        EXPECT_EQ(RoutedLogits(model, 2, kRoutedTokens, 1), expected) << IsaName(isa);
      }
      EXPECT_EQ(RoutedLogits(model, 3, 5, 1), expected);
      EXPECT_EQ(RoutedLogits(model, 2, 7), expected);
      EXPECT_EQ(RoutedLogits(model, 2, 13, 2), expected);
    }
  }
  SetActiveIsa(active);
}

TEST(CpuExperts, CompactWeightsChangeNoBit) {
  WeightsLoadOptions loading;
  loading.low_bits = LowBits::kCompact;
  const Experts experts = {
      .routing = {3, 2}, .width = 256, .fused_gate_up = true, .shared_width = 256};
  const RandomHybrid wide(experts, WeightFormat::kIQ3_XXS, 256);
  const RandomHybrid compact(experts, WeightFormat::kIQ3_XXS, 256, loading);
  EXPECT_LT(compact.weights().packed_bytes(), wide.weights().packed_bytes() / 4 * 3);
  EXPECT_EQ(compact.weights().digest(), wide.weights().digest());
  const std::vector<float> expected = RoutedLogits(wide, 1, kRoutedTokens);
  EXPECT_EQ(RoutedLogits(compact, 2, kRoutedTokens), expected);
  EXPECT_EQ(RoutedLogits(compact, 3, 5), expected);
}

// The reference rotates the weights back, and never rotates an activation. The median judges, as below.
TEST(CpuExperts, R8StaysNearTheReferenceInEveryKind) {
  std::vector<uint32_t> positions(16);
  std::iota(positions.begin(), positions.end(), 0u);
  for (const Operation& kind : KindsForR8()) {
    const RandomHybrid model(kind, WeightFormat::kR8);
    const auto expected = *ReferenceModel(model.file(), model.config(), 1)
                               .Logits(RandomHybrid::Text(1, 16), positions);
    const std::vector<float> logits = RoutedLogits(model, 2, 16);
    std::vector<double> errors;
    for (const auto& row : expected) {
      for (const double logit : row) errors.push_back(std::abs(logits[errors.size()] - logit));
    }
    std::ranges::sort(errors);
    EXPECT_LT(errors[errors.size() / 2], 0.03) << kind.index();
  }
}

// A wide model has several tasks of down for each worker. A row that rounding sends to another
// expert differs much, so the median judges.
TEST(CpuExperts, WideQuantizedExpertsStayNearTheReference) {
  const RandomHybrid model(Experts{.routing = {4, 2}, .width = 256}, WeightFormat::kQ4_K, 512);
  std::vector<uint32_t> positions(16);
  std::iota(positions.begin(), positions.end(), 0u);
  const auto expected = *ReferenceModel(model.file(), model.config(), 1)
                             .Logits(RandomHybrid::Text(1, kRoutedTokens), positions);
  const std::vector<float> logits = RoutedLogits(model, 1, kRoutedTokens);
  EXPECT_EQ(RoutedLogits(model, 3, 16), logits);
  std::vector<double> errors(positions.size() * RandomHybrid::kVocab);
  for (size_t i = 0; i < errors.size(); ++i) {
    errors[i] = std::abs(logits[i] - expected[i / RandomHybrid::kVocab][i % RandomHybrid::kVocab]);
  }
  std::sort(errors.begin(), errors.end());
  EXPECT_LT(errors[errors.size() / 2], 0.02);
}

TEST(CpuExperts, AStepReadsOnlyTheExpertsThatItsRowsChose) {
  const RandomHybrid model(Experts{.routing = {16, 2}, .width = 64});
  WorkerTeam team(2);
  const auto runner = model.Runner(team, 1);
  const PlainKv kv(runner->kv_memory(), 0, kRoutedTokens);
  const auto bytes_for = [&](std::span<const TokenId> tokens) {
    runner->Run({{{tokens, 0, 0, kv.view(0)}}});
    return runner->last_step().weight_bytes - tokens.size() * 64 * sizeof(float);  // Embeddings.
  };
  constexpr size_t kMatrix = size_t{64} * 64 * sizeof(float);
  constexpr size_t kExpertInBothLayers = 2 * (3 * kMatrix);
  constexpr size_t kOthers = 4 * kMatrix + kMatrix / 2 + kMatrix * 3 / 4;  // With routers and head.
  EXPECT_EQ(bytes_for(RandomHybrid::Text(1, 1)), kOthers + 2 * kExpertInBothLayers);
  EXPECT_EQ(bytes_for(std::vector(20, TokenId{7})), kOthers + 2 * kExpertInBothLayers);
  EXPECT_GT(bytes_for(RandomHybrid::Text(1, 100)), kOthers + 12 * kExpertInBothLayers);

  const Weights weights = *Weights::Load(model.file(), model.config(), team, {});
  EXPECT_EQ(weights.packed_bytes() - weights.step_bytes(), 14 * kExpertInBothLayers);
  EXPECT_EQ(weights.step_bytes(2) - weights.step_bytes(), kExpertInBothLayers * 7 / 4);
}

}  // namespace
}  // namespace kvasir
