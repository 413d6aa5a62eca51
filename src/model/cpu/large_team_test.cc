// Large teams: each phase has tasks for many workers, and no cut changes a bit.
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <memory>
#include <string>
#include <vector>

#include "model/adapter_weights.h"
#include "model/hybrid_for_test.h"

namespace kvasir {
namespace {

constexpr uint32_t kTeamContext = 640;
constexpr uint32_t kTeamSequences = 16;

// Texts that grow step by step. Each step gets a new team, because a team that outnumbers the cores
// soon shrinks.
class TeamSteps {
 public:
  explicit TeamSteps(const RandomHybrid& model, KvTypes types = {},
                     std::vector<NumaNode> nodes = {})
      : model_(model),
        nodes_(std::move(nodes)),
        memory_(std::make_shared<KvMemory>(
            PlainMemory(model.config(), kTeamSequences, kTeamContext, 16, types))) {
    for (uint32_t s = 0; s < kTeamSequences; ++s) kv_.emplace_back(*memory_, s, kTeamContext);
  }

  // Adds `tokens` tokens to the first `sequences` texts. Up to four of each have logits.
  const CpuStep& Run(int workers, uint32_t sequences, uint32_t tokens,
                     const AdapterWeights* adapter = nullptr) {
    ModelConfig config = model_.config();
    config.context_length = kTeamContext;
    runner_.reset();
    team_ = *WorkerTeam::Create(workers, nodes_);
    runner_ = *CpuModelRunner::Create(config, model_.weights(), memory_,
                                      {sequences * tokens, sequences, sequences * 4}, *team_);
    if (adapter != nullptr) KV_CHECK(runner_->UseAdapters({adapter, 1}).ok());
    Batch batch;
    for (uint32_t s = 0; s < sequences; ++s) {
      const uint32_t start = lengths_[s];
      lengths_[s] += tokens;
      batch.sequences.push_back({std::span(text_).subspan(start + s, tokens), start,
                                 tokens - std::min(tokens, 4u), kv_[s].view(start, lengths_[s])});
      if (adapter != nullptr) batch.sequences.back().adapter = BatchAdapter();
    }
    runner_->Run(batch);
    for (uint32_t row = 0; row < batch.logits_row_count(); ++row) {
      logits_.insert(logits_.end(), runner_->logits(row).begin(), runner_->logits(row).end());
    }
    return runner_->step();
  }

  const std::vector<float>& logits() const { return logits_; }

 private:
  const RandomHybrid& model_;
  const std::vector<NumaNode> nodes_;
  const std::vector<TokenId> text_ = RandomHybrid::Text(1, kTeamContext);
  std::shared_ptr<KvMemory> memory_;
  std::vector<PlainKv> kv_;
  std::vector<uint32_t> lengths_ = std::vector<uint32_t>(kTeamSequences);
  std::unique_ptr<WorkerTeam> team_;
  std::unique_ptr<CpuModelRunner> runner_;
  std::vector<float> logits_;
};

Attention EightQueriesForAKey(uint32_t head_dim) {
  Attention attention;
  attention.head_count = 8;
  attention.kv_head_count = 1;
  attention.head_dim = attention.rope.dim = head_dim;
  attention.scale = 0.125;
  attention.sinks = true;
  attention.gate = AttentionGate::kInQueries;
  return attention;
}

// Its convolution has three groups of channels, whose borders lie within the keys and the values.
constexpr StateHeads kWideHeads = {.count = 12, .dim = 48, .key_count = 6, .key_dim = 48};

// The single token is the first of a block, so its step writes a state.
void ExpectTheBitsOfOneWorker(const RandomHybrid& model, uint32_t prompt, KvTypes types = {}) {
  const auto logits = [&](int workers, const std::vector<NumaNode>& nodes = {}) {
    TeamSteps steps(model, types, nodes);
    steps.Run(workers, 1, prompt);
    steps.Run(workers, 1, 1);
    steps.Run(std::min(workers, 7), 1, 4);
    steps.Run(workers, kTeamSequences, 1);
    return steps.logits();
  };
  const std::vector<float> expected = logits(1);
  for (const int workers : {7, 64}) EXPECT_TRUE(logits(workers) == expected) << workers;
  EXPECT_TRUE(logits(7, {{0, {}, {0, 1, 7}}, {1, {}, {1, 5, 7}}, {2, {}, {5, 7, 7}}}) == expected);
}

TEST(LargeTeam, RecurrentLayersHaveTheBitsOfOneWorker) {
  for (const Operation& kind :
       std::vector<Operation>{DeltaRule{kWideHeads, 4}, Mamba2{kWideHeads, 4},
                              ShortConvolution{.width = 576, .taps = 3}}) {
    SCOPED_TRACE(kind.index());
    ExpectTheBitsOfOneWorker(RandomHybrid(kind, WeightFormat::kQ8_0), 32);
  }
}

TEST(LargeTeam, ExpertsHaveTheBitsOfOneWorker) {
  const Experts shared = {
      .routing = {40, 3}, .width = 96, .shared_width = 160, .shared_gate = true};
  const Experts beside = {.routing = {6, 2},
                          .width = 64,
                          .fused_gate_up = true,
                          .shared_width = 96,
                          .beside_dense = true};
  for (const Experts& experts : {shared, beside}) {
    ExpectTheBitsOfOneWorker(RandomHybrid(experts, WeightFormat::kQ8_0), 80);
  }
}

// With few rows, down has two strips of unequal width, and a task for each worker.
TEST(LargeTeam, PiecesOfExpertsHaveTheBitsOfOneWorker) {
  const Experts experts = {.routing = {5, 3}, .width = 32, .biases = true, .shared_width = 96};
  const RandomHybrid model(experts, WeightFormat::kQ8_0, 544);
  ExpectTheBitsOfOneWorker(model, 2);
  EXPECT_EQ(TeamSteps(model).Run(64, 1, 1).TaskCount(StepPhase::kDown), 2 * 64u);
}

TEST(LargeTeam, SeveralTasksOfExpertsForEachWorkerHaveTheBitsOfOneWorker) {
  const RandomHybrid model(Experts{.routing = {16, 14}, .width = 32}, WeightFormat::kQ8_0, 256);
  TeamSteps one(model);
  TeamSteps nine(model);
  for (const uint32_t sequences : {1u, 3u}) {
    one.Run(1, sequences, 1);
    EXPECT_EQ(nine.Run(9, sequences, 1).TaskCount(StepPhase::kDown), 2 * 3 * 9u);
  }
  EXPECT_TRUE(nine.logits() == one.logits());
}

TEST(LargeTeam, RotationsHaveTheBitsOfOneWorker) {
  ExpectTheBitsOfOneWorker(RandomHybrid(FeedForward{704}, WeightFormat::kR8), 32);
  const Experts experts = {.routing = {6, 2}, .width = 384, .shared_width = 576};
  ExpectTheBitsOfOneWorker(RandomHybrid(experts, WeightFormat::kR8), 32);
}

TEST(LargeTeam, AttentionHasTheBitsOfOneWorker) {
  const RandomHybrid model(EightQueriesForAKey(32), WeightFormat::kQ8_0);
  ExpectTheBitsOfOneWorker(model, 528);
  ExpectTheBitsOfOneWorker(model, 144, {KvType::kInt4, KvType::kInt4});
  // These heads end inside a block of the output product's input.
  ExpectTheBitsOfOneWorker(RandomHybrid(EightQueriesForAKey(16), WeightFormat::kQ8_0), 272);
}

TEST(LargeTeam, StreamsAndSparseAttentionHaveTheBitsOfOneWorker) {
  ExpectTheBitsOfOneWorker(RandomHybrid(KeyIndex{2, 48}, WeightFormat::kQ8_0), 352,
                           {KvType::kInt4, KvType::kInt4});
}

TEST(LargeTeam, DepthMixersAndRelativeAttentionHaveTheBitsOfOneWorker) {
  const RandomHybrid model(DepthMixer(), WeightFormat::kQ8_0);
  ExpectTheBitsOfOneWorker(model, 272);
  ExpectTheBitsOfOneWorker(model, 48, {KvType::kInt4, KvType::kInt4});
}

// Here and below, two of the model's layers are of the kind under test.
TEST(LargeTeam, OneRowOfARecurrentLayerIsCutIntoSlices) {
  const RandomHybrid model(DeltaRule{kWideHeads, 4});
  TeamSteps steps(model);
  for (const auto& [workers, slices] : {std::pair(1, 1u), {7, 7u}, {64, 16u}}) {
    const CpuStep& step = steps.Run(workers, 1, 1);
    EXPECT_EQ(step.TaskCount(StepPhase::kConvolve), 2 * slices);
    EXPECT_EQ(step.TaskCount(StepPhase::kScan), 2 * 24u);
    EXPECT_EQ(step.TaskCount(StepPhase::kCollect), 2 * slices);
  }
}

TEST(LargeTeam, SixteenSequencesOccupyEveryWorkerInTheRouterAndTheExperts) {
  const RandomHybrid model(Experts{.routing = {256, 8}, .width = 32}, WeightFormat::kF32, 32);
  TeamSteps steps(model);
  const CpuStep& step = steps.Run(64, kTeamSequences, 1);
  // 16 panels for each of 4 tiles, and then a choice for each row.
  EXPECT_EQ(step.TaskCount(StepPhase::kRoute), 2 * (16 * 4 + kTeamSequences));
  EXPECT_GE(step.TaskCount(StepPhase::kGateUp), 2 * 64u);
}

TEST(LargeTeam, OneRowOfAttentionIsCutByChunksAndThenByQueryHeads) {
  const RandomHybrid model(EightQueriesForAKey(32));
  TeamSteps steps(model);
  steps.Run(1, 1, 520);
  // There are three chunks, and the middle layer has two heads with keys of their own.
  EXPECT_EQ(steps.Run(1, 1, 1).TaskCount(StepPhase::kAttention), 1 + 2 + 1u);
  EXPECT_EQ(steps.Run(7, 1, 1).TaskCount(StepPhase::kAttention), 3 * (1 + 2 + 1u));
  EXPECT_EQ(steps.Run(64, 1, 1).TaskCount(StepPhase::kAttention), 3 * (8 + 2 + 8u));
}

TEST(LargeTeam, AnAdaptersFirstProductIsCutByPanelsAndRowsWithTheBitsOfOneWorker) {
  const RandomHybrid model(FeedForward{704}, WeightFormat::kQ8_0);
  const uint64_t width = model.config().d_model, rank = 40;  // Two panels and a half.
  AdapterSource::Values values = {std::vector<float>(rank * 704), std::vector<float>(width * rank)};
  Rng rng(4);
  for (float& value : values.a) value = 0.1f * rng.Normal();
  for (float& value : values.b) value = 0.1f * rng.Normal();
  AdapterSource source;
  source.updates["blk.0.ffn_down.weight"] = {"down", width, 704, rank, 1, [&] { return values; }};
  WorkerTeam loader(1);
  const auto adapter = AdapterWeights::Load(source, model.config(), model.weights(), loader);
  ASSERT_TRUE(adapter.ok()) << adapter.status();
  std::vector<float> expected;
  for (const auto& [workers, tasks] : {std::pair(1, 3u), {9, 3 * 3u}, {64, 8 * 3u}}) {
    TeamSteps plain(model), adapted(model);
    EXPECT_EQ(adapted.Run(workers, kTeamSequences, 1, &*adapter).TaskCount(StepPhase::kDown),
              plain.Run(workers, kTeamSequences, 1).TaskCount(StepPhase::kDown) + tasks);
    if (workers == 1) expected = adapted.logits();
    EXPECT_TRUE(adapted.logits() == expected && plain.logits() != expected) << workers;
  }
}

// The context is seven blocks of random KV in a random order.
TEST(LargeTeam, TheTeamMergesALongContextByHeadsWithTheBitsOfOneWorker) {
  constexpr uint32_t kStart = 4096;
  const RandomHybrid model(EightQueriesForAKey(32), WeightFormat::kQ8_0);
  ModelConfig config = model.config();
  config.context_length = 2 * kStart;
  const auto memory = std::make_shared<KvMemory>(PlainMemory(config, 1, 8 * 16));
  Rng rng(2);
  std::vector<BlockId> blocks;
  while (blocks.size() < kStart / 16) blocks.push_back(static_cast<BlockId>(rng.Below(7)));
  blocks.push_back(BlockId{7});
  const std::vector<TokenId> tokens = RandomHybrid::Text(1, 2);
  Batch batch = {{{tokens, kStart, 0, {}}}};
  for (uint32_t g = 0; g < memory->layout().group_count(); ++g) {
    batch.sequences[0].kv.blocks[g] = blocks;
    for (std::byte& byte :
         std::span(memory->block(g, BlockId{0}), 7 * memory->layout().block_bytes(g))) {
      byte = static_cast<std::byte>(rng.Below(256) & 0xBF);  // Halves below 2.
    }
  }
  std::vector<float> expected;
  for (const auto& [workers, tasks] : {std::pair(1, 0u), {7, 3 + 2 + 3u}, {64, 8 + 2 + 8u}}) {
    WorkerTeam team(workers);
    const auto runner = *CpuModelRunner::Create(config, model.weights(), memory, {2, 1, 2}, team);
    runner->Run(batch);
    EXPECT_EQ(runner->step().TaskCount(StepPhase::kCollect), tokens.size() * tasks);
    if (workers == 1) expected.assign(runner->logits(1).begin(), runner->logits(1).end());
    EXPECT_TRUE(std::ranges::equal(runner->logits(1), expected)) << workers;
  }
}

TEST(LargeTeam, CopiesOfStatesAreSharedAndKeepTheirOrder) {
  const RandomHybrid model(DeltaRule{kWideHeads, 4});
  for (const int workers : {1, 7, 64}) {
    WorkerTeam team(workers);
    const auto runner = model.Runner(team, 3);
    const KvMemory& memory = runner->kv_memory();
    const auto state = [&](uint32_t slot) {
      return std::span(memory.state(BlockId{slot}), memory.layout().state.bytes);
    };
    Rng rng(3);
    std::vector<std::vector<std::byte>> before;
    for (const uint32_t slot : {0u, 1u}) {
      for (std::byte& byte : state(slot)) byte = static_cast<std::byte>(rng.Below(256));
      before.emplace_back(state(slot).begin(), state(slot).end());
    }
    std::vector<KvCopy> swap;
    for (const auto& [from, to] : {std::pair(0u, 2u), {1u, 0u}, {2u, 1u}}) {
      swap.push_back({.group = memory.layout().state_group(), .from = from, .to = to});
    }
    const uint32_t barriers = team.barrier_count();
    runner->CopyKv(swap);
    EXPECT_EQ(team.barrier_count() - barriers, workers == 1 ? 0u : 1u);
    EXPECT_TRUE(std::ranges::equal(state(0), before[1]));
    EXPECT_TRUE(std::ranges::equal(state(1), before[0]));
  }
}

}  // namespace
}  // namespace kvasir
