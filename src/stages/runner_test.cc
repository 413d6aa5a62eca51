#include "stages/runner.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstring>
#include <future>
#include <set>
#include <thread>

#include "base/eventually_for_test.h"
#include "stages/stages_for_test.h"

namespace kvasir {
namespace {

constexpr uint32_t kSequences = 3, kTokens = 96, kBlocks = kSequences * kTokens / 16;
constexpr StepLimits kLimits = {128, kSequences, 128};

// A server with one stage for each range after the first.
class Pipeline {
 public:
  Pipeline(const StagedModel& model, const KvLayout& layout, const std::vector<LayerRange>& ranges,
           const StagedModel* model_of_stages = nullptr)
      : chain_(ranges.size() - 1) {
    const StagedModel& theirs = model_of_stages != nullptr ? *model_of_stages : model;
    for (size_t i = 1; i < ranges.size(); ++i) {
      auto [near, far] = MemoryStream::MakePair();
      StageStream& stream = *streams_.emplace_back(std::move(far));
      threads_.emplace_back([&theirs, &stream, i] {
        WorkerTeam team(static_cast<int>(i));
        (void)ServeOneServer(stream,
                             {[&](const std::string&) { return theirs.MachineWith(team); }});
      });
      chain_.Add(std::to_string(i), std::move(near));
      EXPECT_TRUE(chain_.Ask<stages::Offer>(i - 1, stages::Hello()).ok());
    }
    chain_.Assign(ranges);
    WeightsLoadOptions loading;
    loading.layers = ranges[0];
    weights_.emplace(*Weights::Load(model.file, model.config, team_, loading));
    KvCache::Options cache;
    cache.layout = layout;
    cache.block_counts.assign(layout.group_count(), kBlocks);
    cache.states.slots = layout.has_states() ? kSequences : 0;
    cache.max_sequences = kSequences;
    runner = StagedRunner::Create(model.config, *weights_, cache, kLimits, team_, chain_);
  }
  ~Pipeline() {
    for (size_t stage = 0; stage < threads_.size(); ++stage) Cut(stage);
    for (std::thread& thread : threads_) thread.join();
  }

  void Cut(size_t stage) { streams_[stage]->Cancel(); }
  MemoryStream& stream(size_t stage) { return *streams_[stage]; }
  StageChain& chain() { return chain_; }

 private:
  WorkerTeam team_{1};
  std::optional<Weights> weights_;
  StageChain chain_;
  std::vector<std::unique_ptr<MemoryStream>> streams_;
  std::vector<std::thread> threads_;

 public:
  StatusOr<std::unique_ptr<ModelRunner>> runner;
};

// Gives a runner commands without waiting between them, and keeps all that it returns.
class Script {
 public:
  explicit Script(ModelRunner& runner)
      : runner_(runner),
        layout_(runner.kv_layout()),
        memory_(PlainMemory(runner.config(), kSequences, kTokens, 16, layout_.types)) {
    for (uint32_t s = 0; s < kSequences; ++s) kv_.emplace_back(memory_, s, kTokens);
  }

  struct Piece {
    uint32_t sequence, begin, end, logits_count;
  };
  void Step(const std::vector<Piece>& pieces) {
    Batch batch;
    for (const auto& [sequence, begin, end, logits_count] : pieces) {
      batch.sequences.push_back({std::span(tokens_).subspan(begin, end - begin), begin,
                                 end - begin - logits_count, kv_[sequence].view(begin, end)});
    }
    runner_.Run(batch);
    for (uint32_t row = 0; row < batch.logits_row_count() && !runner_.has_failed(); ++row) {
      const auto bytes = std::as_bytes(runner_.logits(row));
      results_.emplace_back(bytes.begin(), bytes.end());
    }
  }

  // Reads all blocks and the state of a sequence. Returns the place of the first in the results.
  size_t Read(uint32_t sequence) {
    const size_t first = results_.size();
    ForBlocks(sequence, [&](uint32_t group, BlockId block) {
      runner_.ReadKv(group, block, results_.emplace_back(layout_.block_bytes(group), std::byte{7}));
    });
    return first;
  }
  void Write(uint32_t sequence, size_t first) {
    Finish();
    ForBlocks(sequence, [&](uint32_t group, BlockId block) {
      runner_.WriteKv(group, block, results_[first++]);
    });
  }
  // What a sequence keeps beside its blocks and its state.
  void CopyNewest(uint32_t from, uint32_t to) {
    std::vector<KvCopy> copies;
    if (layout_.staged()) copies.push_back({KvCopy::What::kNewestKeys, 0, from, to});
    if (layout_.has_states()) copies.push_back({KvCopy::What::kNewestInputs, 0, from, to});
    runner_.CopyKv(copies);
  }
  void CopyBlocks(uint32_t from, uint32_t to) {
    std::vector<KvCopy> copies;
    for (uint32_t group = 0; group < layout_.group_count(); ++group) {
      for (size_t i = 0; i < kv_[from].blocks().size(); ++i) {
        copies.push_back({KvCopy::What::kBlock, group, Index(kv_[from].blocks()[i]),
                          Index(kv_[to].blocks()[i])});
      }
    }
    if (layout_.has_states()) {
      copies.push_back({KvCopy::What::kBlock, layout_.state_group(), from, to});
    }
    runner_.CopyKv(copies);
  }

  const std::deque<std::vector<std::byte>>& Finish() {
    EXPECT_TRUE(
        Eventually([&] { return runner_.UnfinishedKvCopies() == 0 || runner_.has_failed(); }));
    return results_;
  }

 private:
  void ForBlocks(uint32_t sequence, const std::function<void(uint32_t, BlockId)>& visit) {
    for (uint32_t group = 0; group < layout_.group_count(); ++group) {
      for (const BlockId block : kv_[sequence].blocks()) visit(group, block);
    }
    for (uint32_t piece = 0; layout_.has_states() && piece < layout_.state_pieces(); ++piece) {
      visit(layout_.state_group(), layout_.StatePiece(BlockId{sequence}, piece));
    }
  }

  ModelRunner& runner_;
  const KvLayout& layout_;
  const KvMemory memory_;  // Only for the block tables of kv_.
  std::vector<PlainKv> kv_;
  const std::vector<TokenId> tokens_ = [] {
    std::vector<TokenId> tokens = RandomHybrid::Text(1, kTokens);
    for (TokenId& token : tokens) token = TokenId{Index(token) % 40};
    return tokens;
  }();
  std::deque<std::vector<std::byte>> results_;
};

// Each read and copy follows a step that has not ended yet, and a step follows that changes its blocks.
std::deque<std::vector<std::byte>> ResultsOf(ModelRunner& runner) {
  Script script(runner);
  script.Step({{0, 0, 19, 0}});
  script.Read(0);
  script.Step({{0, 19, 21, 0}});
  script.Step({{0, 21, 50, 0}});
  const size_t saved = script.Read(0);
  script.CopyBlocks(0, 1);
  script.CopyNewest(0, 1);
  script.CopyNewest(0, 2);
  script.Step({{0, 50, 70, 0}, {1, 50, 51, 1}});
  script.Write(2, saved);
  script.Step({{0, 70, 90, 3}, {1, 51, 64, 0}, {2, 50, 81, 31}});
  script.Step({{1, 64, 66, 1}});
  script.Step({{0, 90, 91, 1}, {1, 66, 67, 1}, {2, 81, 82, 1}});
  for (uint32_t sequence = 0; sequence < kSequences; ++sequence) script.Read(sequence);
  return script.Finish();
}

std::vector<std::vector<LayerRange>> AllCutsOf(uint32_t layers) {
  std::vector<std::vector<LayerRange>> cuts;
  for (uint32_t first = 1; first < layers; ++first) {
    cuts.push_back({{0, first}, {first, layers}});
    for (uint32_t second = first + 1; second < layers; ++second) {
      cuts.push_back({{0, first}, {first, second}, {second, layers}});
    }
  }
  return cuts;
}

TEST(StagedRunner, EveryCutGivesTheLogitsAndBlocksOfOneRunner) {
  for (const StagedModel& model : StagedModels()) {
    WorkerTeam team(1);
    const Weights weights = *Weights::Load(model.file, model.config, team, {});
    for (const KvLayout& layout : model.layouts) {
      const auto alone = *CpuModelRunner::Create(
          model.config, weights, PlainMemory(model.config, kSequences, kTokens, 16, layout.types),
          kLimits, team);
      const auto expected = ResultsOf(*alone);
      for (const std::vector<LayerRange>& ranges : AllCutsOf(model.config.layer_count())) {
        SCOPED_TRACE(fmt::format("{}, {}, cut at {} and {}", model.name, KvTypesName(layout.types),
                                 ranges[0].end, ranges[1].end));
        Pipeline pipeline(model, layout, ranges);
        ASSERT_TRUE(pipeline.runner.ok()) << pipeline.runner.status();
        ASSERT_TRUE(ResultsOf(**pipeline.runner) == expected) << pipeline.chain().failure();
      }
    }
  }
}

TEST(StagedRunner, APromptBesideAStreamMayBeCutAtAnyPosition) {
  const auto results_of = [](ModelRunner& runner, uint32_t rows) {
    Script script(runner);
    for (uint32_t step = 0; (step + 1) * rows < kTokens; ++step)
      script.Step({{0, step * rows, (step + 1) * rows, 0}, {1, step, step + 1, 1}});
    const uint32_t end = (kTokens - 1) / rows * rows;
    script.Step({{0, end, end + 1, 1}});
    return script.Finish();
  };
  for (const StagedModel& model : StagedModels()) {
    WorkerTeam team(1);
    const Weights weights = *Weights::Load(model.file, model.config, team, {});
    for (const KvLayout& layout : model.layouts) {
      const auto alone = *CpuModelRunner::Create(
          model.config, weights, PlainMemory(model.config, kSequences, kTokens, 16, layout.types),
          kLimits, team);
      Pipeline pipeline(model, layout, {{0, 1}, {1, model.config.layer_count()}});
      for (const uint32_t rows : {7u, 16u, 21u, 33u, 35u, 90u}) {
        ASSERT_TRUE(results_of(**pipeline.runner, rows) == results_of(*alone, rows))
            << model.name << ", " << KvTypesName(layout.types) << ", " << rows;
      }
    }
  }
}

TEST(StagedRunner, AStreamGetsItsLogitsWhileThePromptBesideItIsUnderWay) {
  const StagedModel model = StagedModels()[0];
  Pipeline pipeline(model, model.layouts[0], {{0, 1}, {1, 3}});
  pipeline.stream(0).max_payload_bytes = size_t{16} * model.config.d_model * sizeof(float);
  Script script(**pipeline.runner);
  script.Step({{0, 0, 32, 0}, {1, 0, 1, 1}});
  EXPECT_EQ(script.Finish().size(), 1u);
  EXPECT_EQ(pipeline.chain().steps_in_flight(), 1u);
}

TEST(ServeOneServer, NoticesAComputationThatHangsAlthoughHeartbeatsGoOn) {
  const StagedModel model = StagedModels()[0];
  WorkerTeam team(1);
  std::promise<void> stalled;
  StageMachine machine = model.MachineWith(team);
  machine.read_config = [&](uint32_t) -> StatusOr<ModelConfig> {
    stalled.get_future().wait();
    return Internal("it has hung");
  };
  auto [near, far] = MemoryStream::MakePair();
  const std::jthread stage([&, &stream = *far] {
    (void)ServeOneServer(stream, {[&](const std::string&) { return machine; },
                                  [&] { stalled.set_value(); }, std::chrono::milliseconds(1)});
  });
  StageChain chain(1);
  chain.Add("1", std::move(near));
  EXPECT_EQ(MessageOf(chain.Ask<stages::Offer>(0, stages::Hello()).status()),
            "stage 1: it has hung");
}

TEST(WorkerTeam, ALongPhaseShowsProgressWithEachClaim) {
  WorkerTeam team(1);
  std::set<uint64_t> seen, seen_near;
  team.Run([&](int worker) {
    team.For(10, 1, [&](uint32_t, uint32_t) { seen.insert(team.progress()); });
    team.ClaimNear(worker, 10, 1, [&](uint32_t, uint32_t) { seen_near.insert(team.progress()); });
  });
  EXPECT_EQ(seen.size(), 10u);
  EXPECT_EQ(seen_near.size(), 10u);
}

TEST(StagedRunner, AReadThatLacksAPartNeverEnds) {
  const StagedModel model = StagedModels()[0];
  for (const size_t lost : {0, 1}) {
    Pipeline pipeline(model, model.layouts[0], {{0, 1}, {1, 2}, {2, 3}});
    ModelRunner& runner = **pipeline.runner;
    Script script(runner);
    script.Step({{0, 0, 32, 0}});
    script.Read(0);
    script.Finish();
    pipeline.Cut(lost);
    script.Read(0);
    script.Step({{0, 32, 33, 1}});
    EXPECT_TRUE(runner.has_failed());
    EXPECT_EQ(runner.UnfinishedKvCopies(), kTokens / 16);
    EXPECT_THAT(std::string(MessageOf(pipeline.chain().failure())),
                testing::StartsWith(fmt::format("stage {}: ", lost + 1)));
  }
}

TEST(StagedRunner, AStageWithOneOtherWeightIsRefused) {
  const StagedModel model = StagedModels()[0];
  std::string bytes = *model.bytes;
  bytes[model.file.FindTensor("blk.2.ffn_up.weight")->data_offset] ^= 1;
  const StagedModel other = {"other", nullptr, *GgufFile::Parse(BytesOf(bytes)), model.config};
  const Pipeline pipeline(model, model.layouts[0], {{0, 2}, {2, 3}}, &other);
  EXPECT_THAT(std::string(MessageOf(pipeline.runner.status())),
              testing::StartsWith("stage 1 has other weights"));
}

TEST(StageChain, ReadsEndOneByOne) {
  auto [near, far] = MemoryStream::MakePair();
  StageLink stage(*far);
  std::array<std::byte, 2> bytes = {};
  StageChain chain(1);
  chain.Add("1", std::move(near));
  chain.StartRead(0, {}, std::span(bytes).first(1), 5);
  chain.StartRead(0, {}, std::span(bytes).last(1), 6);
  EXPECT_EQ(chain.OldestRead(), 5u);
  stage.Send({stages::ReadResult(), "a"});
  ASSERT_TRUE(Eventually([&] { return chain.OldestRead() != 5u; }));
  EXPECT_EQ(chain.OldestRead(), 6u);
  EXPECT_EQ(bytes[0], std::byte{'a'});
}

TEST(StageChain, AnAnswerThatFitsNoCommandIsAFault) {
  const stages::Packet answers[] = {{stages::ReadResult(), "too long"},
                                    {stages::StepResult(), "too long"},
                                    {stages::StepResult{UINT64_MAX}, "rows"}};
  for (const stages::Packet& answer : answers) {
    auto [near, far] = MemoryStream::MakePair();
    StageLink stage(*far);
    std::array<std::byte, 4> bytes = {};
    StageChain chain(1);
    chain.Add("1", std::move(near));
    chain.StartRead(0, {}, bytes, 0);
    chain.StartStep({}, "rows", 4, 1);
    stage.Send(answer);
    chain.AwaitSteps(0);
    EXPECT_EQ(MessageOf(chain.failure()), "stage 1: it has sent an answer that fits no command");
    EXPECT_EQ(chain.OldestRead(), 0u);
  }
}

}  // namespace
}  // namespace kvasir
