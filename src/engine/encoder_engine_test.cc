#include "engine/encoder_engine.h"

#include <gtest/gtest.h>

#include <cmath>

#include "base/manual_clock_for_test.h"
#include "engine/scheduler/scheduler_options.h"
#include "gguf/writer_for_test.h"

namespace kvasir {
namespace {

std::string SmallBertFile() {
  constexpr uint32_t kWidth = 32, kPositions = 512;
  GgufWriter writer;
  writer.String("general.architecture", "bert");
  writer.Uint("bert.block_count", 1);
  writer.Uint("bert.context_length", kPositions);
  writer.Uint("bert.embedding_length", kWidth);
  writer.Uint("bert.feed_forward_length", kWidth);
  writer.Uint("bert.attention.head_count", 1);
  writer.Float("bert.attention.layer_norm_epsilon", 1e-6f);
  float angle = 0;
  const auto add = [&](const std::string& name, uint64_t rows) {
    std::vector<float> values(rows * kWidth);
    for (float& value : values) value = std::sin(angle += 1);
    std::vector<uint64_t> dims = {kWidth};
    if (rows > 1) dims.push_back(rows);
    writer.Tensor(name, dims, 0, {reinterpret_cast<const char*>(values.data()), 4 * values.size()});
  };
  add("token_embd.weight", 32);
  add("token_types.weight", 2);
  add("position_embd.weight", kPositions);
  for (const std::string name :
       {"token_embd_norm", "blk.0.attn_q", "blk.0.attn_k", "blk.0.attn_v", "blk.0.attn_output",
        "blk.0.attn_output_norm", "blk.0.ffn_up", "blk.0.ffn_down", "blk.0.layer_output_norm"}) {
    add(name + ".weight", name.ends_with("norm") ? 1 : kWidth);
    add(name + ".bias", 1);
  }
  return writer.Finish();
}

class EncoderEngineTest : public testing::Test {
 protected:
  // `name` joins ended_ when the request ends. Text i repeats token i % 32.
  RequestEngine::Submitted Submit(char name, uint32_t text_count, uint32_t token_count = 16) {
    GenerateRequest request = next_;
    request.pooling = Pooling::kMean;
    for (uint32_t i = 0; i < text_count; ++i) {
      request.prompt.tokens.resize((i + 1) * token_count, static_cast<TokenId>(i % 32));
      request.prompt.texts.push_back({token_count});
    }
    return engine_.Submit(std::move(request), [this, name] { ended_ += name; }).value();
  }
  void Drain() {
    engine_.Stop(/*drain=*/true);
    engine_.Run();
  }

  WorkerTeam team_{1};
  ManualClock clock_;
  const std::string file_ = SmallBertFile();
  const std::unique_ptr<TextEncoder> encoder_ =
      TextEncoder::Load(GgufFile::Parse(BytesOf(file_)).value(), {}, team_).value();
  const uint32_t batch_ = encoder_->batch_tokens() / 16;  // In texts.
  EncoderEngine engine_{*encoder_, team_, clock_};
  GenerateRequest next_;
  std::string ended_;
};

TEST_F(EncoderEngineTest, RequestsShareFullBatchesAndGetTheirOwnResults) {
  const auto first = Submit('a', batch_ + 1), second = Submit('b', 2 * batch_ - 1);
  Drain();
  EXPECT_EQ(engine_.snapshot().scheduler.steps, 3u);
  EXPECT_EQ(first.stream->Take().end.value().prompt_tokens, 16 * (batch_ + 1));
  const std::vector<TokenEvent> events = second.stream->Take().events;
  ASSERT_EQ(events.size(), 2 * batch_ - 1);
  for (const TokenEvent& event : events) {
    const std::vector<TokenId> tokens(16, static_cast<TokenId>(event.choice % 32));
    const auto alone = encoder_->Start(std::array{EncoderText{tokens}}).value();
    while (!alone->Advance()) continue;
    EXPECT_TRUE(std::ranges::equal(event.vector, alone->result(0)));
  }
  EXPECT_EQ(engine_.Submit({}, {}).status().code(), StatusCode::kUnavailable);
}

TEST_F(EncoderEngineTest, ALargeTeamSharesALongTextInOneRunWithTheBitsOfOneWorker) {
  std::vector<TokenId> tokens(400);
  for (size_t i = 0; i < tokens.size(); ++i) tokens[i] = static_cast<TokenId>(i % 31);
  std::vector<uint32_t> barriers;  // In the first phase, before the team can shrink.
  for (const size_t length : {100, 400}) {
    const std::array texts = {EncoderText{std::span(tokens).first(length)}};
    WorkerTeam team(16);
    const auto large = TextEncoder::Load(GgufFile::Parse(BytesOf(file_)).value(), {}, team).value();
    const auto shared = large->Start(texts).value(), alone = encoder_->Start(texts).value();
    const uint32_t before = team.barrier_count();
    ASSERT_FALSE(shared->Advance());
    barriers.push_back(team.barrier_count() - before);
    while (!shared->Advance()) continue;
    while (!alone->Advance()) continue;
    EXPECT_TRUE(std::ranges::equal(shared->result(0), alone->result(0)));
  }
  EXPECT_EQ(barriers[0], barriers[1]);
}

TEST_F(EncoderEngineTest, ASearchOvertakesATextThatHasBegun) {
  Submit('a', 1, 512);
  engine_.RunOnce();
  Submit('s', 1);
  Drain();
  EXPECT_EQ(ended_, "sa");
}

TEST_F(EncoderEngineTest, AFewDocumentsOvertakeMany) {
  Submit('a', 4 * batch_);
  engine_.RunOnce();
  Submit('b', 10);
  Drain();
  EXPECT_EQ(ended_, "ba");
}

TEST_F(EncoderEngineTest, TheOldestOfAClientsBatchesEndsEarly) {
  for (const char name : std::string("abcdefgh")) Submit(name, 8 * batch_);
  while (ended_.empty()) engine_.RunOnce();
  EXPECT_EQ(ended_, "a");
  EXPECT_LE(engine_.snapshot().scheduler.steps, 17u) << "of 64; it has half of each step";
  Submit('s', 10);
  Drain();
  EXPECT_EQ(ended_.substr(0, 3), "asb") << "a few documents still overtake many";
}

TEST_F(EncoderEngineTest, AKeyKeepsItsShareWhateverItsOldestRequestIs) {
  // Two keys get half each, so the texts of 'b' end after twice their own work.
  for (const int32_t oldest_priority : {0, 1}) {
    ended_.clear();
    next_.tenant = 0;
    next_.priority = oldest_priority;
    Submit('a', 8 * batch_);
    next_.priority = 0;
    for (int i = 0; i < 7; ++i) Submit('a', 8 * batch_);
    next_.tenant = 1;
    Submit('b', 6 * batch_);
    const uint64_t before = engine_.snapshot().scheduler.steps;
    while (ended_.empty()) engine_.RunOnce();
    EXPECT_EQ(ended_, "b");
    EXPECT_NEAR(static_cast<double>(engine_.snapshot().scheduler.steps - before), 12, 1);
    while (engine_.RunOnce()) continue;
  }
}

TEST_F(EncoderEngineTest, SearchesDoNotStarveDocuments) {
  Submit('a', batch_);
  for (uint32_t i = 0; i < 3 * batch_; ++i) Submit('s', 1);
  Drain();
  EXPECT_LT(ended_.find('a'), 2 * batch_);
}

TEST_F(EncoderEngineTest, AKeyGainsNothingByManyRequestsOrClients) {
  for (const uint64_t client : {0, 0, 1, 1}) {
    next_.client = client;
    Submit('a', 10);
  }
  next_.tenant = 1;
  Submit('b', 30);
  Drain();
  EXPECT_EQ(ended_, "baaaa");
}

TEST_F(EncoderEngineTest, AWorsePriorityWaitsUntilItHasAged) {
  next_.priority = 1;
  Submit('a', 1);
  clock_.Advance(SchedulerOptions().ageing_us);
  Submit('c', 1);
  next_.priority = 0;
  Submit('b', 3 * batch_);
  while (ended_.empty() || engine_.snapshot().scheduler.waiting > batch_ + 1) engine_.RunOnce();
  EXPECT_EQ(ended_, "a");
  Drain();
  EXPECT_EQ(ended_.size(), 3u);
}

TEST_F(EncoderEngineTest, AnotherKeysPriorityGoesFirstForASecondWhateverItsSize) {
  for (const int32_t priority : {-1, -1000}) {
    ended_.clear();
    next_.tenant = 0;
    next_.priority = priority;
    Submit('a', 4 * batch_);
    next_.tenant = 1;
    next_.priority = 0;
    Submit('b', 10);
    const uint64_t steps = engine_.snapshot().scheduler.steps;
    while (engine_.snapshot().scheduler.steps == steps) engine_.RunOnce();
    EXPECT_EQ(ended_, "");
    clock_.Advance(1'000'000);
    while (engine_.RunOnce()) continue;
    EXPECT_EQ(ended_, "ba");
  }
}

TEST_F(EncoderEngineTest, CancellationsDeadlinesAndStopsEndTheWork) {
  const auto cancelled = Submit('a', 2, 512), stopped = Submit('c', 2, 512);
  next_.deadline = clock_.Now() + 1;
  const auto late = Submit('b', 2, 512);
  engine_.RunOnce();
  engine_.Cancel(cancelled.id);
  clock_.Advance(1);
  engine_.RunOnce();
  engine_.CutDrain();
  engine_.Run();
  EXPECT_EQ(ended_, "abc");
  EXPECT_EQ(cancelled.stream->Take().end.value().end, RequestEnd::kCancelled);
  EXPECT_EQ(late.stream->Take().end.value().end, RequestEnd::kTimedOut);
  EXPECT_EQ(stopped.stream->Take().end.value().end, RequestEnd::kShutDown);
  EXPECT_EQ(engine_.snapshot().scheduler.steps, 0u);
  EXPECT_EQ(engine_.snapshot().scheduler.running, 0u);
}

}  // namespace
}  // namespace kvasir
