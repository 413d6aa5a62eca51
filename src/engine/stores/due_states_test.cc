// Chats with a model whose state is as large as the KV of 2,048 tokens, as in released models. The
// store answers at the next plan and only the test moves the clock, so all counts repeat exactly.
#include "engine/stores/due_states.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <memory>
#include <optional>
#include <utility>
#include <vector>

#include "base/manual_clock_for_test.h"
#include "base/rng.h"
#include "engine/engine.h"
#include "engine/letters_for_test.h"
#include "engine/stores/store_loader.h"
#include "model/testing/fake_runner.h"
#include "store/store_for_test.h"

namespace kvasir {
namespace {

class RealDistance : public ::testing::Test {
 protected:
  static constexpr uint32_t kDistance = 2048;
  static constexpr uint32_t kSystemTokens = 300;
  static constexpr uint32_t kHeaderTokens = 6;
  static constexpr uint32_t kDocumentTokens = 1200;
  static constexpr uint32_t kBlocks = 1024;

  RealDistance() {
    sizes_.vocab_size = kLettersVocab;
    sizes_.context_length = 8192;
    sizes_.limits = {512, 8, 8};
    sizes_.block_count = kBlocks;
    sizes_.state_bytes = size_t{kDistance} / 16 * 2048;
    sizes_.state_count = 1;
    store_ = std::make_unique<FaultyStore>(FakeModelRunner(sizes_).kv_layout(), /*seed=*/1);
    store_->set_faults(false);
  }

  // Kills the server, if there is one, and starts another.
  void Start(uint32_t slots = 16, bool with_store = true, double token_us = 100) {
    engine_.reset();
    sizes_.state_count = slots;
    runner_ = std::make_unique<FakeModelRunner>(sizes_);
    KvCache::Options kv;
    kv.layout = runner_->kv_layout();
    ASSERT_EQ(kv.layout.checkpoint_distance(), kDistance);
    kv.block_counts = {kBlocks, kBlocks};
    kv.max_sequences = 8 + StoreLoader::kMaxLoading;
    kv.max_sequence_tokens = sizes_.context_length;
    kv.states = {slots, std::min(8u, slots / 2)};
    if (shares_budget_) {
      kv.states.computing = std::min(8u, slots);
      kv.shared_bytes = slots * kv.layout.state_slot_bytes();
    }
    cache_ = KvCache::Create(kv).value();
    Engine::Options options;
    options.scheduler = {.max_batch = 8, .max_logits_rows = 8, .store_wait_us = 1'000'000};
    options.cost = {token_us, /*attention_macs=*/0, /*initial_macs_per_us=*/1};
    options.cost.knows_rate = true;
    if (with_store) options.stores = {store_.get()};
    const size_t piece = BlockCodec(kv.layout, std::nullopt).largest_sealed_bytes();
    options.buffers = BlockBuffers::Create(piece, 2048 * piece).value();
    engine_ = std::make_unique<Engine>(options, *runner_, *cache_, *tokenizer_, clock_);
  }

  void Append(uint32_t count, Prompt* prompt) {
    while (count-- > 0) prompt->tokens.push_back(TokenId{static_cast<int32_t>(rng_.Below(26))});
  }
  Prompt NewChat(uint32_t system_tokens = kSystemTokens) {
    Prompt prompt;
    Append(system_tokens, &prompt);
    prompt.places.system_tokens = system_tokens;
    return prompt;
  }
  // The chat with the last answer, whose header the template changes, and a new question.
  Prompt Next(Prompt chat, uint32_t question_tokens = 100) {
    if (chat.places.header_tokens != 0) {
      chat.tokens.resize(chat.places.header_tokens);
      Append(60, &chat);
    }
    chat.places.question_tokens = static_cast<uint32_t>(chat.tokens.size());
    return Edit(std::move(chat), question_tokens);
  }
  Prompt Edit(Prompt chat, uint32_t question_tokens = 100) {
    chat.tokens.resize(chat.places.question_tokens);
    Append(question_tokens, &chat);
    chat.places.header_tokens = chat.places.turn_tokens = static_cast<uint32_t>(chat.tokens.size());
    Append(kHeaderTokens, &chat);
    return chat;
  }

  std::shared_ptr<TokenStream> Submit(const Prompt& prompt, Output output = Output::kTokens) {
    GenerateRequest request;
    request.prompt = prompt;
    request.output = output;
    request.options.max_new_tokens = 40;
    request.options.ignore_eos = true;
    request.options.sampling.temperature = 0;
    return engine_->Submit(std::move(request), nullptr).value().stream;
  }
  void Turns(int count) {
    while (count-- > 0) engine_->RunOnce();
  }
  // Returns the tokens that were reused, and checks the first token of the answer.
  uint32_t Ask(const Prompt& prompt) {
    const std::shared_ptr<TokenStream> stream = Submit(prompt);
    Turns(120);
    const TokenStream::Batch batch = stream->Take();
    const std::vector<float> logits = runner_->Logits(prompt.tokens);
    EXPECT_EQ(logits.at(static_cast<size_t>(Index(batch.events.at(0).token))),
              *std::max_element(logits.begin(), logits.end()));
    EXPECT_TRUE(batch.end.has_value());
    cache_->CheckInvariants();
    return batch.end.value_or(RequestSummary()).cached_tokens;
  }
  void Rest() {
    clock_.Advance(DueStates::kRestUs);
    Turns(10);
  }
  uint64_t SavedStates() const {
    return engine_->snapshot().states.saved_bytes / cache_->layout().state_slot_bytes();
  }

  // The share of their previous prompts that chats reuse when they take turns.
  double ShareReused(uint32_t chat_count, uint32_t slots, bool one_system) {
    Start(slots, /*with_store=*/false);
    std::vector<Prompt> chats = {NewChat()};
    while (chats.size() < chat_count) chats.push_back(one_system ? chats[0] : NewChat());
    double reused = 0, possible = 0;
    for (int turn = 0; turn < 3; ++turn) {
      for (Prompt& chat : chats) {
        const size_t before = turn == 0 ? 0 : chat.tokens.size();
        chat = Next(chat);
        reused += static_cast<double>(std::min<size_t>(before, Ask(chat)));
        possible += static_cast<double>(before);
      }
    }
    return reused / possible;
  }

  // Five questions about each of twelve documents.
  std::vector<Prompt> Questions(uint32_t question_tokens, bool one_off) {
    std::vector<Prompt> prompts;
    for (int document = 0; document < 12; ++document) {
      Prompt text = NewChat(kDocumentTokens);
      text.places = {.document_tokens = kDocumentTokens, .one_off = one_off};
      text.places.header_tokens = text.places.turn_tokens = kDocumentTokens + question_tokens;
      for (int i = 0; i < 5; ++i)
        Append(question_tokens + kHeaderTokens, &prompts.emplace_back(text));
    }
    return prompts;
  }
  // Sends them, 16 at once. Returns how many computed their document.
  int CountMisses(const std::vector<Prompt>& prompts) {
    int misses = 0;
    std::vector<std::shared_ptr<TokenStream>> open;
    for (size_t sent = 0; sent < prompts.size() || !open.empty(); Turns(1)) {
      while (sent < prompts.size() && open.size() < 16) open.push_back(Submit(prompts[sent++]));
      std::erase_if(open, [&](const std::shared_ptr<TokenStream>& stream) {
        const std::optional<RequestSummary> end = stream->Take().end;
        misses += end.has_value() && end->cached_tokens < kDocumentTokens;
        return end.has_value();
      });
    }
    cache_->CheckInvariants();
    return misses;
  }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  Rng rng_{1};
  bool shares_budget_ = false;  // All groups together get the bytes of the slots.
  ManualClock clock_;
  FakeModelRunner::Options sizes_;
  std::unique_ptr<FaultyStore> store_;
  std::unique_ptr<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<Engine> engine_;
};

TEST_F(RealDistance, ChatsInTurnNeedLittleMoreThanOneStateEach) {
  for (const auto& [chats, slots] : {std::pair(12u, 24u), {12u, 15u}, {8u, 10u}}) {
    EXPECT_GE(ShareReused(chats, slots, /*one_system=*/true), 0.95) << slots;
  }
  EXPECT_GE(ShareReused(12, 15, /*one_system=*/false), 0.95);
}

TEST_F(RealDistance, AnEditFindsItsStateAlsoWhenOldChatsFillTheSlots) {
  Start(15, /*with_store=*/false);
  for (int i = 0; i < 20; ++i) Ask(Next(NewChat()));
  Prompt chat = Next(NewChat());
  Ask(chat);
  Ask(chat = Next(chat));
  for (int i = 0; i < 3; ++i) EXPECT_GE(Ask(Edit(chat)) + 16, chat.places.question_tokens);
}

TEST_F(RealDistance, ManyTextsToEmbedEvictNoStateOfAChat) {
  Start(15, /*with_store=*/false);
  std::vector<Prompt> chats(12, NewChat());
  for (Prompt& chat : chats) Ask(chat = Next(chat));
  std::shared_ptr<TokenStream> last;
  for (int i = 0; i < 30; ++i) last = Submit(NewChat(70), Output::kVector);
  Turns(100);
  ASSERT_TRUE(last->Take().end.has_value());
  for (const Prompt& chat : chats) EXPECT_GE(Ask(Next(chat)) + 16, chat.places.header_tokens);
}

TEST_F(RealDistance, AKillCostsOneDistanceWhileReadingAnd48TokensWhileAnswering) {
  const Prompt document = Next(NewChat(0), 8000);
  for (const uint32_t kill_at : {2560u, 4608u, 7168u}) {
    store_->Clear();
    Start();
    Submit(document);
    while (runner_->rows_computed() < kill_at) Turns(1);
    Turns(2);  // The copies of a step reach the store with the second plan after it.
    Start();
    EXPECT_GE(Ask(document) + kDistance, kill_at);
  }
  for (const uint32_t tokens : {100u, 1214u}) {
    const Prompt chat = Next(NewChat(), tokens);
    Start();
    Submit(chat);
    while (runner_->rows_computed() < chat.tokens.size() + 5) Turns(1);
    Start();
    EXPECT_GE(Ask(chat) + 48, chat.tokens.size());
  }
}

TEST_F(RealDistance, AStateIsKeptWhereAPromptLeavesAStoredPrefix) {
  Prompt document = NewChat(1900);
  document.places = {};
  for (int question = 0; question < 3; ++question) {
    Prompt prompt = document;
    Append(100, &prompt);
    Start();
    EXPECT_EQ(Ask(prompt), question < 2 ? 0u : 1888u);
  }
}

TEST_F(RealDistance, AnEmptiedStoreGetsTheStatesOfAPrefixInUseAgain) {
  const Prompt chat = Next(NewChat(1200), 1500);
  Start();
  Ask(chat);
  store_->Clear();
  Ask(chat);
  Prompt cut = chat;
  cut.places.question_tokens = 2200;
  for (const auto& [prompt, reused] :
       {std::pair(Edit(chat), 1200u), {Edit(cut), kDistance}, {chat, 2688u}}) {
    Start();
    EXPECT_EQ(Ask(prompt), reused);
  }
}

TEST_F(RealDistance, AHoleCostsAtMostTheDistanceThatItTouches) {
  const Prompt chat = Next(NewChat(0), 7000);
  const std::vector<BlockHash> names = HashBlocks(BlockHash(), chat.tokens, 16);
  Start();
  Ask(chat);
  for (const uint32_t hole : {0u, 5u, 127u, 200u, 400u}) {
    store_->Erase(names[hole], 0);
    Start();
    EXPECT_GE(Ask(chat) + kDistance + 32, chat.tokens.size()) << hole;
    EXPECT_LE(runner_->rows_computed(), kDistance + 32 + 40) << hole;
  }
}

TEST_F(RealDistance, TurnsSaveOneStateEachIfThatTakesSecondsToComputeOrTheUserPauses) {
  for (const bool pauses : {true, false}) {
    Start(16, /*with_store=*/true, /*token_us=*/pauses ? 100 : 30'000);
    Prompt chat = NewChat(0);
    for (int turn = 0; turn < 20; ++turn) {
      Ask(chat = Next(chat));
      if (pauses) Rest();
    }
    EXPECT_EQ(SavedStates(), 20u);
  }
}

TEST_F(RealDistance, QuickTurnsSaveFewStatesAndTheLastOneWhenTheChatRests) {
  Start();
  Prompt chat = NewChat();
  for (int turn = 0; turn < 20; ++turn) Ask(chat = Next(chat));
  EXPECT_EQ(SavedStates(), 3u) << "the system prompt, the first turn, and one after a distance";
  Rest();
  EXPECT_EQ(SavedStates(), 4u);
  Start();
  EXPECT_GE(Ask(Next(chat)) + 16, chat.places.header_tokens);
}

TEST_F(RealDistance, WhileSlotsAreShortNoStateWaits) {
  Start(4);
  std::vector<Prompt> chats(6, NewChat());
  for (int turn = 0; turn < 4; ++turn) {
    for (Prompt& chat : chats) {
      const uint32_t header = chat.places.header_tokens;
      EXPECT_GE(Ask(chat = Next(chat)) + 16, header);
    }
  }
}

TEST_F(RealDistance, SortedQuestionsGetTheCheckpointThatTheyWaitedFor) {
  shares_budget_ = true;
  for (const uint32_t slots : {6u, 10u, 15u}) {
    for (const bool one_off : {false, true}) {
      for (const uint32_t question_tokens : {20u, 200u}) {
        Start(slots, /*with_store=*/false);
        EXPECT_EQ(CountMisses(Questions(question_tokens, one_off)), 12)
            << slots << " slots, rows " << one_off << ", questions of " << question_tokens;
      }
    }
  }
}

TEST_F(RealDistance, ShuffledQuestionsComputeAndSaveEachDocumentOnce) {
  shares_budget_ = true;
  for (const uint32_t slots : {6u, 10u, 15u}) {
    std::vector<Prompt> prompts = Questions(20, /*one_off=*/false);
    for (size_t i = 1; i < prompts.size(); ++i) std::swap(prompts[i], prompts[rng_.Below(i + 1)]);
    Start(slots);
    EXPECT_EQ(CountMisses(prompts), 12) << slots;
    Rest();
    // A preempted request may also save the states at its header, its last border and its end.
    EXPECT_LE(SavedStates(), 12 + 3 * engine_->snapshot().scheduler.preemptions) << slots;
  }
}

TEST_F(RealDistance, TheOneSavedStateOfATurnLiesBeforeItsPassingNote) {
  Start();
  Prompt history = Next(NewChat(0));
  for (uint32_t turn = 0; turn < 8; ++turn) {
    const size_t kept = history.tokens.size();
    Append(500, &history);
    Prompt prompt = history;
    Append(90 - 20 * (turn % 3), &prompt);
    prompt.places.header_tokens = static_cast<uint32_t>(prompt.tokens.size());
    Append(kHeaderTokens, &prompt);
    if (turn == 7) Start();
    const uint64_t saved = SavedStates();
    const uint32_t reused = Ask(prompt);
    Rest();
    if (turn < 2) continue;
    EXPECT_GE(reused + 72, kept) << turn;
    EXPECT_LE(SavedStates(), saved + (turn == 2 || turn == 7 ? 2 : 1)) << turn;
  }
}

TEST_F(RealDistance, RowsSaveOnlyTheStateOfTheirInstruction) {
  Start(10);
  const Prompt chat = Next(NewChat(0), 600);
  Ask(chat);
  Prompt instruction = NewChat(kDocumentTokens + 15);
  instruction.places.one_off = true;
  std::vector<Prompt> rows(100, instruction);
  for (Prompt& row : rows) row = Next(row, 40);
  std::ranges::sort(rows, {}, &Prompt::tokens);
  EXPECT_EQ(CountMisses(rows), 1);
  Rest();
  EXPECT_EQ(SavedStates(), 2u) << "the chat's and the instruction's";
  Start();
  EXPECT_EQ(CountMisses({Next(instruction)}), 0);
  EXPECT_GE(Ask(Next(chat)) + 16, chat.places.header_tokens);
}

TEST_F(RealDistance, ACleanStopSavesTheStatesOfTheLastTurn) {
  Start();
  Prompt chat = NewChat();
  for (int turn = 0; turn < 3; ++turn) Ask(chat = Next(chat));
  engine_->Stop(/*drain=*/true);
  engine_->Run();
  Start();
  EXPECT_GE(Ask(Edit(chat)) + 16, chat.places.question_tokens);
  EXPECT_GE(Ask(Next(chat)) + 16, chat.places.header_tokens);
}

TEST_F(RealDistance, ADrainThatIsCutEndsItsRequestsAndStillSaves) {
  Start();
  Prompt chat = NewChat();
  for (int turn = 0; turn < 3; ++turn) Ask(chat = Next(chat));
  const std::shared_ptr<TokenStream> running = Submit(NewChat());
  engine_->CutDrain();
  engine_->Run();
  const TokenStream::Batch cut = running->Take();
  EXPECT_TRUE(cut.end.has_value());
  EXPECT_LE(cut.events.size(), 1u);
  Start();
  EXPECT_GE(Ask(Edit(chat)) + 16, chat.places.question_tokens);
}

}  // namespace
}  // namespace kvasir
