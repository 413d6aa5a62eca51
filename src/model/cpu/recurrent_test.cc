#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <cstring>
#include <numeric>
#include <span>
#include <string>
#include <vector>

#include "kernels/simd/isa.h"
#include "model/hybrid_for_test.h"
#include "model/reference/forward.h"

namespace kvasir {
namespace {

constexpr uint32_t kHybridTokens = 70;
constexpr uint32_t kHybridVocab = RandomHybrid::kVocab;

// A runner, and the logits of one text from one step, which every other way must repeat.
class HybridRun {
 public:
  explicit HybridRun(const RandomHybrid& model, int threads = 2)
      : team_(threads), runner_(model.Runner(team_, 3)) {
    for (uint32_t s = 0; s < 3; ++s) kv_.emplace_back(memory(), s, RandomHybrid::kContext);
    runner_->Run({{Piece(0, text_, 0, kHybridTokens)}});
    for (uint32_t p = 0; p < kHybridTokens; ++p) {
      logits_.insert(logits_.end(), runner_->logits(p).begin(), runner_->logits(p).end());
    }
    state_ = StateIn(0);
  }

  ModelRunner& runner() const { return *runner_; }
  const KvMemory& memory() const { return runner_->kv_memory(); }
  const PlainKv& kv(uint32_t sequence) const { return kv_[sequence]; }
  const std::vector<TokenId>& text() const { return text_; }
  const std::vector<float>& logits() const { return logits_; }
  const std::string& last_state() const { return state_; }

  BatchSequence Piece(uint32_t sequence, std::span<const TokenId> tokens, uint32_t start,
                      uint32_t end) const {
    return {tokens.subspan(start, end - start), start, 0, kv_[sequence].view(start, end)};
  }
  std::string StateIn(uint32_t slot) const {
    return {reinterpret_cast<const char*>(memory().state(BlockId{slot})),
            memory().layout().state.bytes};
  }
  // Whether the logits from `row` on are those of the text's positions [start, end).
  bool Repeats(uint32_t row, uint32_t start, uint32_t end) const {
    for (uint32_t p = start; p < end; ++p) {
      const auto bits = std::as_bytes(runner_->logits(row + p - start));
      if (std::memcmp(bits.data(), &logits_[size_t{p} * kHybridVocab], bits.size()) != 0)
        return false;
    }
    return true;
  }
  void CopyBlocks(uint32_t from, uint32_t to) const {
    for (size_t b = 0; b < kv_[from].blocks().size(); ++b) {
      const KvCopy copy = {.from = Index(kv_[from].blocks()[b]), .to = Index(kv_[to].blocks()[b])};
      runner_->CopyKv({&copy, 1});
    }
  }

 private:
  WorkerTeam team_;
  std::unique_ptr<CpuModelRunner> runner_;
  std::vector<PlainKv> kv_;
  std::vector<TokenId> text_ = RandomHybrid::Text(1, kHybridTokens);
  std::vector<float> logits_;
  std::string state_;
};

// The root of the mean squared error of all logits, relative to that of the logits.
double ErrorAgainstReference(const RandomHybrid& model) {
  const HybridRun run(model);
  std::vector<uint32_t> positions(kHybridTokens);
  std::iota(positions.begin(), positions.end(), 0u);
  const auto expected =
      ReferenceModel(model.file(), model.config(), 1).Logits(run.text(), positions);
  double error = 0.0;
  double size = 0.0;
  for (size_t i = 0; i < run.logits().size(); ++i) {
    const double logit = (*expected)[i / kHybridVocab][i % kHybridVocab];
    error += std::pow(logit - run.logits()[i], 2);
    size += logit * logit;
  }
  return std::sqrt(error / size);
}

class RecurrentKind : public testing::TestWithParam<size_t> {
 protected:
  const RandomHybrid model_{SmallRecurrentKinds()[GetParam()]};
};
INSTANTIATE_TEST_SUITE_P(Each, RecurrentKind,
                         testing::Range(size_t{0}, SmallRecurrentKinds().size()));

// Only the attention layer's KV in half precision is rounded by more than float32.
TEST_P(RecurrentKind, AgreesWithTheReference) { EXPECT_LT(ErrorAgainstReference(model_), 5e-4); }

TEST_P(RecurrentKind, EveryInstructionSetAndNumberOfThreadsGivesTheSameBits) {
  const HybridRun best(model_);
  const Isa before = ActiveIsa();
  int threads = 1;
  for (const Isa isa : SupportedIsas()) {
    SetActiveIsa(isa);
    const HybridRun run(model_, threads++);
    EXPECT_TRUE(run.logits() == best.logits()) << IsaName(isa);
    EXPECT_TRUE(run.last_state() == best.last_state()) << IsaName(isa);
    for (uint32_t p = 0; p < 20; ++p) {
      run.runner().Run({{run.Piece(1, run.text(), p, p + 1)}});
      EXPECT_TRUE(run.Repeats(0, p, p + 1)) << IsaName(isa) << " at " << p;
    }
  }
  SetActiveIsa(before);
}

TEST_P(RecurrentKind, AnyCutBesideAStrangerGivesTheSameBits) {
  const HybridRun run(model_);
  const std::vector<TokenId> other = RandomHybrid::Text(2, RandomHybrid::kContext);
  for (const uint32_t size : {1u, 3u, 15u, 16u, 17u, 33u}) {
    for (uint32_t start = 0, step = 0; start < kHybridTokens; start += size, ++step) {
      const uint32_t end = std::min(start + size, kHybridTokens);
      BatchSequence stranger = run.Piece(2, other, step, step + 1);
      stranger.logits_begin = 1;
      BatchSequence own = run.Piece(1, run.text(), start, end);
      // Rows without logits are dropped in the last recurrent part; in some steps all are.
      own.logits_begin = (end - start) * (step % 3) / 2;
      run.runner().Run({{stranger, own}});
      ASSERT_TRUE(run.Repeats(0, start + own.logits_begin, end)) << size << " from " << start;
    }
    EXPECT_TRUE(run.StateIn(1) == run.last_state()) << size;
  }
}

TEST_P(RecurrentKind, RejectedGuessesLeaveNoTrace) {
  const HybridRun run(model_);
  Rng rng(3);
  for (uint32_t start = 0; start < kHybridTokens;) {
    const uint32_t border = std::min((start / kUnitTokens + 1) * kUnitTokens, kHybridTokens);
    const uint32_t end = std::min(border, start + 5);
    const auto accepted = static_cast<uint32_t>(rng.Between(start + 1, end));
    std::vector<TokenId> guessed = RandomHybrid::Text(start + 10, kHybridTokens);
    std::copy_n(run.text().begin(), accepted, guessed.begin());
    run.runner().Run({{run.Piece(1, guessed, start, end)}});
    ASSERT_TRUE(run.Repeats(0, start, accepted)) << start;
    start = accepted;
  }
  EXPECT_TRUE(run.StateIn(1) == run.last_state());
}

TEST_P(RecurrentKind, BranchesOfAForkShareAStateWithoutChangingIt) {
  const HybridRun run(model_);
  const std::vector<TokenId> other = RandomHybrid::Text(2, kHybridTokens);
  for (const uint32_t stem : {17u, 30u, 32u}) {
    run.runner().Run({{run.Piece(0, run.text(), 0, stem)}});
    const std::string shared = run.StateIn(0);
    Batch batch;
    for (const uint32_t branch : {2u, 1u}) {
      run.CopyBlocks(0, branch);
      const KvCopy copy = {.what = KvCopy::What::kNewestInputs, .from = 0, .to = branch};
      run.runner().CopyKv({&copy, 1});
      batch.sequences.push_back(
          run.Piece(branch, branch == 1 ? run.text() : other, stem, kHybridTokens));
      batch.sequences.back().kv.state.from = BlockId{0};
    }
    run.runner().Run(batch);
    EXPECT_TRUE(run.Repeats(kHybridTokens - stem, stem, kHybridTokens)) << stem;
    EXPECT_TRUE(run.StateIn(0) == shared) << stem;
  }
}

TEST_P(RecurrentKind, ACheckpointFromTheMiddleOfAStepContinuesWithTheSameBits) {
  const HybridRun run(model_);
  const BlockId slots[] = {kNoBlock, BlockId{2}, kNoBlock, BlockId{0}};
  BatchSequence whole = run.Piece(0, run.text(), 0, kHybridTokens);
  whole.kv.state.to = slots;
  run.runner().Run({{whole}});
  // Sequence 1 has no newest inputs, like a request that finds the checkpoint in the cache.
  run.CopyBlocks(0, 1);
  const BlockId own[] = {kNoBlock, BlockId{1}};
  BatchSequence rest = run.Piece(1, run.text(), 32, kHybridTokens);
  rest.kv.state = {.at = 32, .from = BlockId{2}, .to = own, .inputs = 1};
  run.runner().Run({{rest}});
  EXPECT_TRUE(run.Repeats(0, 32, kHybridTokens));
  EXPECT_TRUE(run.StateIn(1) == run.last_state());
}

// The heads of Qwen3.5, Qwen3-Next, Granite 4 H and Nemotron 3 Nano 4B. The reference multiplies the
// same weights, so the error is that of int8 activations: about 1 % in each product.
TEST(RecurrentParts, RealHeadsWithQuantizedWeightsAgreeWithTheReference) {
  const auto error = [](const Operation& kind, WeightFormat format) {
    return ErrorAgainstReference(RandomHybrid(kind, format, 256));
  };
  EXPECT_LT(error(DeltaRule{{4, 128, 2, 128}, 4}, WeightFormat::kQ4_K), 0.04);
  EXPECT_LT(error(DeltaRule{{2, 128, 1, 128}, 4, true}, WeightFormat::kQ8_0), 0.04);
  EXPECT_LT(error(Mamba2{{8, 64, 1, 128}, 4}, WeightFormat::kQ6_K), 0.04);
  EXPECT_LT(error(Mamba2{{4, 80, 2, 128}, 4}, WeightFormat::kQ4_0), 0.04);
  EXPECT_LT(error(ShortConvolution{256, 3}, WeightFormat::kQ4_K), 0.04);
}

// The expected sizes are those that llama.cpp logs for Qwen3.5 27B and Qwen3-Next 80B.
TEST(RecurrentParts, StatesHaveTheSizesOfReleasedModels) {
  const auto mebibytes = [](uint32_t layers, uint32_t heads) {
    ModelConfig config;
    config.layers.assign(layers, {{{"attn_norm.weight", DeltaRule{{heads, 128, 16, 128}, 4}}}});
    return static_cast<double>(StateLayoutOf(config).bytes) / (1 << 20);
  };
  EXPECT_NEAR(mebibytes(48, 48), 149.6, 0.05);
  EXPECT_NEAR(mebibytes(36, 32), 75.4, 0.05);
}

TEST(RecurrentParts, ShapesThatTheKernelsCannotComputeAreRefused) {
  const auto problem = [](const Operation& kind) {
    return std::string(MessageOf(Part{"attn_norm.weight", kind}.Check(128)));
  };
  using testing::HasSubstr;
  EXPECT_THAT(problem(DeltaRule{{3, 32, 2, 32}, 4}), HasSubstr("not a multiple of 2 heads"));
  EXPECT_THAT(problem(DeltaRule{{4, 24, 2, 32}, 4}), HasSubstr("a state of 32 by 24"));
  EXPECT_THAT(problem(Mamba2{{3, 16, 1, 16}, 4}), HasSubstr("48 is not a multiple of 32"));
  EXPECT_THAT(problem(Mamba2{{1u << 17, 1024, 1, 16}, 4}), HasSubstr("wider than"));
  EXPECT_THAT(problem(Mamba2{{2, 16, 1, 16}, 17}), HasSubstr("over 17 tokens"));
  EXPECT_THAT(problem(ShortConvolution{64, 1}), HasSubstr("over 1 tokens"));
  ModelConfig config = RandomHybrid(ShortConvolution{64, 3}).config();
  config.layers.resize(1);
  const RandomHybrid model(ShortConvolution{64, 3});
  EXPECT_THAT(std::string(MessageOf(CheckModelConfig(model.file(), config))),
              HasSubstr("without any layer of attention"));
}

}  // namespace
}  // namespace kvasir
