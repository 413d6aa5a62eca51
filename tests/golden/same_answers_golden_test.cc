// Neither other requests nor the KV strategy nor speculation change an answer. Requests that run together
// on the real models give the same tokens and text, and bit for bit the same log-probabilities, as each
// one alone, without drafts and in a large cache.
#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/repeats_for_test.h"
#include "engine/engine.h"
#include "engine/loading/loaded_model.h"
#include "tests/golden/golden_model.h"

namespace kvasir {
namespace {

constexpr uint32_t kContext = 640;
constexpr uint32_t kGemma3LayerCount = 18;
constexpr uint32_t kFewBlocks = 80;  // 1,280 tokens: two requests with a whole context.

struct Question {
  std::string prompt;
  SequenceOptions options;
  bool length_given = true;
  int32_t priority = 0;
  uint32_t choice_count = 1;
  uint32_t after_steps = 0;  // Comes when so many steps were made since the one before.
};

std::vector<Question> Questions() {
  const std::string rules =
      "You are the assistant of a public library. Answer in one short paragraph, name the shelf "
      "when you know it, and never promise that a book is there. The library opens at nine in the "
      "morning and closes at six in the evening; on Sundays it stays closed. Readers may borrow "
      "ten books for four weeks and prolong twice. ";
  std::string story;
  for (int i = 0; i < 6; ++i) {
    story += fmt::format(
        "Chapter {}. On the morning of day {} the ship left the harbour with {} barrels of salt "
        "and a crew that had not slept. The captain counted the barrels again, wrote the number "
        "into the book, and ordered the course to the north. ",
        i + 1, 3 * i + 2, 17 * i + 40);
  }
  std::vector<Question> questions;
  const auto ask = [&](std::string prompt, uint32_t max_tokens) -> Question& {
    Question& question = questions.emplace_back();
    question.prompt = std::move(prompt);
    question.options.max_new_tokens = max_tokens;
    question.options.sampling.temperature = 0.0f;
    question.options.sampling.seed = 11;
    return question;
  };
  Question& open = ask(story + "The captain", 24);
  open.length_given = false;
  open.priority = 2;
  ask(rules + "When do you open on Monday?", 14).priority = 2;
  Question& several = ask(rules + "May I keep a book for two months?", 16);
  several.choice_count = 3;
  several.priority = 1;
  several.options.sampling.temperature = 0.8f;
  several.options.sampling.top_p = 0.95f;
  ask(rules + rules + "Where are the books about birds?", 12).after_steps = 3;
  // Deeper than Gemma's window of 512 tokens.
  Question& deep = ask(story + story.substr(0, story.size() * 2 / 3) + "The captain", 24);
  deep.after_steps = 2;
  Question& counting = ask("1 2 3 4 5 6 7 8 9 10 1 2 3 4 5 6 7 8", 80);
  counting.length_given = false;
  counting.priority = 1;
  counting.options.ignore_eos = true;
  ask(rules + "When do you open on Monday? At nine. And on Sunday?", 14);
  Question& tale = ask("Once upon a time there was a", 20);
  tale.choice_count = 2;
  tale.after_steps = 2;
  tale.options.sampling.temperature = 1.0f;
  Question& penalized = ask(rules + rules + "The", 20);
  penalized.options.sampling.repetition_penalty = 1.05f;
  penalized.options.sampling.frequency_penalty = 0.1f;
  penalized.options.sampling.presence_penalty = 0.1f;
  Question& stopped = ask(rules + rules + "You are the assistant", 50);
  // The first layers of SmolLM2 repeat the second one, so it ends a run of accepted drafts.
  stopped.options.stops = {"short paragraph", "and,  and,  and"};
  stopped.options.min_new_tokens = 4;
  Question& late = ask(story, 10);
  late.priority = -1;
  late.after_steps = 6;
  return questions;
}

struct Reply {
  std::vector<std::vector<TokenId>> tokens;  // [choice], as in the next three.
  std::vector<std::string> text;
  std::vector<std::vector<float>>
      log_probs;  // For each token: its own, then the ids and values of the three best.
  std::vector<FinishReason> finish;
  RequestSummary summary;
};

struct Answers {
  std::vector<Reply> replies;
  SchedulerCounters counters;
  DraftCounters draft;
};

Reply ReplyOf(const TokenStream::Batch& batch) {
  KV_CHECK(batch.end.has_value());
  Reply reply;
  reply.summary = *batch.end;
  for (const TokenEvent& event : batch.events) {
    if (reply.tokens.size() <= event.choice) {
      reply.tokens.resize(event.choice + 1);
      reply.text.resize(event.choice + 1);
      reply.log_probs.resize(event.choice + 1);
      reply.finish.resize(event.choice + 1);
    }
    reply.tokens[event.choice].push_back(event.token);
    reply.text[event.choice] += event.text;
    reply.finish[event.choice] = event.finish;
    reply.log_probs[event.choice].push_back(event.logprobs.log_prob);
    for (const TokenLogProb& best : event.logprobs.top) {
      reply.log_probs[event.choice].push_back(static_cast<float>(Index(best.token)));
      reply.log_probs[event.choice].push_back(best.log_prob);
    }
  }
  return reply;
}

Answers Run(LoadedModel& model, KvCache& kv, bool together, Speculation speculate) {
  SteadyClock clock;
  Engine::Options options;
  options.scheduler.max_batch = together ? 6 : 1;
  options.scheduler.max_batch_tokens = 128;
  options.scheduler.max_logits_rows = 32;
  options.scheduler.speculate = speculate;
  if (speculate != Speculation::kOff) options.draft = model.DraftForEngine();
  Engine engine(options, model.runner(), kv, model.text().tokenizer(), clock);
  const auto finish = [&] {
    while (engine.RunOnce()) {
    }
  };
  std::vector<Engine::Submitted> submitted;
  for (const Question& question : Questions()) {
    for (uint32_t i = 0; together && i < question.after_steps; ++i) engine.RunOnce();
    GenerateRequest request;
    request.prompt.tokens = model.text().tokenizer().Encode(question.prompt);
    request.root = model.Root("");
    request.options = question.options;
    request.length_given = question.length_given;
    request.priority = question.priority;
    request.choice_count = question.choice_count;
    request.want_logprobs = true;
    request.top_logprobs = 3;
    auto sent = engine.Submit(std::move(request), [] {});
    KV_CHECK(sent.ok());
    submitted.push_back(*std::move(sent));
    if (!together) finish();
  }
  finish();
  kv.CheckInvariants();
  Answers answers;
  answers.counters = engine.snapshot().scheduler;
  answers.draft = engine.snapshot().draft;
  for (const Engine::Submitted& one : submitted) {
    answers.replies.push_back(ReplyOf(one.stream->Take()));
  }
  return answers;
}

void ExpectEqual(const Answers& found, const Answers& alone) {
  for (size_t i = 0; i < alone.replies.size(); ++i) {
    SCOPED_TRACE(testing::Message() << "question " << i);
    const Reply& reply = found.replies[i];
    EXPECT_EQ(reply.summary.end, RequestEnd::kFinished) << "failed because another one ran";
    EXPECT_EQ(reply.tokens, alone.replies[i].tokens);
    EXPECT_EQ(reply.text, alone.replies[i].text);
    EXPECT_EQ(reply.finish, alone.replies[i].finish);
    // Equal floats are equal bits here: none is zero or NaN.
    EXPECT_EQ(reply.log_probs, alone.replies[i].log_probs);
    EXPECT_EQ(reply.summary.generated_tokens, alone.replies[i].summary.generated_tokens);
  }
}

class SameAnswers {
 public:
  SameAnswers(const std::string& path, uint32_t layer_count, KvType type)
      : file_(FirstLayersOf(path, layer_count)) {
    options_.thread_count = 2;
    options_.context_tokens = kContext;
    options_.kv_types = {type, type};
    options_.max_sequences = 6;
    options_.limits = {128, 6, 32};
    auto model = LoadedModel::Load(std::as_bytes(std::span(file_)), options_);
    KV_CHECK(model.ok());
    model_ = std::move(model).value();
    alone_ = Run(*model_, model_->kv(), /*together=*/false, Speculation::kOff);
  }

  bool HasStoppedAnswer() const {
    return std::ranges::any_of(
        alone_.replies, [](const Reply& reply) { return reply.finish[0] == FinishReason::kStop; });
  }

  // So little memory that requests queue and make way.
  void CheckStrategies() {
    for (const KvStrategy strategy : kAllKvStrategies) {
      SCOPED_TRACE(std::string(KvStrategyName(strategy)));
      KvCache::Options options;
      options.strategy = strategy;
      options.layout = model_->kv().layout();
      options.block_counts.assign(options.layout.group_count(), kFewBlocks);
      options.max_sequences = 6;
      options.max_sequence_tokens = kContext;
      auto kv = KvCache::Create(options);
      ASSERT_TRUE(kv.ok()) << MessageOf(kv.status());
      const Answers found = Run(*model_, **kv, /*together=*/true, Speculation::kNgram);
      ExpectEqual(found, alone_);
      const KvCounters& used = (*kv)->counters();
      fmt::print("{:8} preemptions {} waits {} hit tokens {} copies {} evictions {}\n",
                 KvStrategyName(strategy), found.counters.preemptions, found.counters.dedupe_waits,
                 used.hit_tokens, used.copies, used.evictions[0]);
      EXPECT_GT(found.counters.preemptions, 0u) << "nobody made way: that proves little";
      EXPECT_GT(used.hit_tokens, 0u);
    }
  }

  void CheckDrafts() {
    for (const Speculation speculate : {Speculation::kNgram, Speculation::kAuto}) {
      for (const bool cached : {false, true}) {  // The second time the answers are in the cache.
        SCOPED_TRACE(testing::Message()
                     << "speculation " << static_cast<int>(speculate) << " cached " << cached);
        if (!cached) model_->kv().EvictAll();
        // Drafts of requests that run together are checked with the strategies.
        const bool together = speculate == Speculation::kAuto;
        const Answers found = Run(*model_, model_->kv(), together, speculate);
        ExpectEqual(found, alone_);
        if (speculate != Speculation::kNgram) continue;
        uint32_t proposed = 0;
        uint32_t accepted = 0;
        for (const Reply& reply : found.replies) {
          proposed += reply.summary.draft_tokens;
          accepted += reply.summary.accepted_draft_tokens;
        }
        EXPECT_GT(accepted, 50u);
        EXPECT_LT(accepted, proposed) << "no guess was wrong: that proves little";
      }
    }
  }

  // The first layers of another model draft across the tokenizers.
  void CheckWindows(const std::string& draft_path) {
    draft_file_ = FirstLayersOf(draft_path, 2);
    const GgufFile draft = GgufFile::Parse(std::as_bytes(std::span(draft_file_))).value();
    ASSERT_EQ(model_->LoadDraft(draft, options_.loading), OkStatus());
    model_->kv().EvictAll();
    const Answers found = Run(*model_, model_->kv(), /*together=*/true, Speculation::kNgram);
    ExpectEqual(found, alone_);
    EXPECT_GT(found.draft.guesses, 100u);
  }

 private:
  const std::string file_;
  std::string draft_file_;
  LoadedModelOptions options_;
  std::unique_ptr<LoadedModel> model_;
  Answers alone_;
};

TEST(SameAnswers, SmolLm2) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path) return;
  SameAnswers same(*path, 3, KvType::kF16);
  EXPECT_TRUE(same.HasStoppedAnswer());
  same.CheckStrategies();
  same.CheckDrafts();
  if (const std::optional<std::string> draft = GoldenModelPath(kGemma3)) same.CheckWindows(*draft);
}

TEST(SameAnswers, Gemma3) {
  if (SkipsRepeat()) return;
  const std::optional<std::string> path = GoldenModelPath(kGemma3);
  if (!path) return;
  SameAnswers same(*path, kGemma3LayerCount, KvType::kF16);
  same.CheckStrategies();
  same.CheckDrafts();
  if (const std::optional<std::string> draft = GoldenModelPath(kSmolLm2)) same.CheckWindows(*draft);
}

// The newest keys are not in blocks, and only whole blocks are reused.
TEST(SameAnswers, Gemma3WithInt4) {
  if (SkipsRepeat()) return;
  const std::optional<std::string> path = GoldenModelPath(kGemma3);
  if (!path) return;
  SameAnswers(*path, kGemma3LayerCount, KvType::kInt4).CheckStrategies();
}

}  // namespace
}  // namespace kvasir
