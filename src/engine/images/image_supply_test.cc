// Images in a whole engine. The judge is FakeModelRunner::Logits, which needs no KV: a row of another
// picture, or a block of one, changes the answer.
#include "engine/images/image_supply.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <list>
#include <map>
#include <thread>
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

constexpr uint32_t kFakeRowFloats = 32;
constexpr TokenId kImagePlaceholder{25};
constexpr uint64_t kFakeMacsPerUs = 50'000;
constexpr TimeUs kFakeImageRowUs = 10'000;

std::vector<float> FakeRowsOf(uint8_t colour, const UnitShape& shape) {
  std::vector<float> rows(shape.rows() * kFakeRowFloats);
  for (size_t i = 0; i < rows.size(); ++i) rows[i] = static_cast<float>(colour + 256 * i);
  return rows;
}

// Takes its time on the clock, and writes the rows with its last piece.
class FakeImageEncoder final : public ImageEncoder {
 public:
  explicit FakeImageEncoder(ManualClock& clock) : clock_(clock) {}
  uint32_t row_floats() const override { return kFakeRowFloats; }
  uint64_t Macs(const UnitShape& shape) const override {
    return shape.rows() * kFakeImageRowUs * kFakeMacsPerUs;
  }
  StatusOr<std::unique_ptr<ImageJob>> Start(const UnitShape& shape, std::span<const uint8_t> pixels,
                                            std::span<float> rows) override {
    ++started;
    return std::unique_ptr<ImageJob>(new Job(*this, shape, pixels[0], rows));
  }

  int started = 0;
  int open_jobs = 0;

 private:
  struct Job final : ImageJob {
    Job(FakeImageEncoder& of, const UnitShape& unit, uint8_t pixel, std::span<float> to)
        : encoder(of), shape(unit), colour(pixel), rows(to) {
      EXPECT_EQ(++encoder.open_jobs, 1);
    }
    ~Job() override { --encoder.open_jobs; }
    void AdvanceTo(uint64_t macs) override {
      encoder.clock_.Advance(
          static_cast<TimeUs>((macs - std::exchange(done, macs)) / kFakeMacsPerUs));
      if (done < encoder.Macs(shape)) return;
      const std::vector<float> all = FakeRowsOf(colour, shape);
      std::copy(all.begin(), all.end(), rows.begin());
    }

    FakeImageEncoder& encoder;
    UnitShape shape;
    uint8_t colour;
    std::span<float> rows;
    uint64_t done = 0;
  };
  ManualClock& clock_;
};

// A prompt of letters. A digit d stands for a picture of that colour, with 1 + d % 5 lines of 8 rows.
GenerateRequest RequestWithPictures(std::string_view text, uint32_t new_tokens = 6) {
  GenerateRequest request;
  request.options.max_new_tokens = new_tokens;
  request.options.ignore_eos = true;
  request.options.sampling.temperature = 0;
  std::vector<TokenId>& tokens = request.prompt.tokens;
  for (const char letter : text) {
    if (letter >= 'a') {
      tokens.push_back(TokenId{letter - 'a'});
      continue;
    }
    const auto picture = std::make_shared<Image>(ImageSize{1, 1});
    picture->rgb[0] = static_cast<uint8_t>(letter - '0');
    const UnitShape shape{1, 1, 1 + picture->rgb[0] % 5u, 8};
    request.prompt.images.push_back({static_cast<uint32_t>(tokens.size()), shape,
                                     NameOfUnit(std::array<std::byte, 32>(), shape, picture->rgb),
                                     [picture] { return picture; }});
    tokens.insert(tokens.end(), shape.rows(), kImagePlaceholder);
  }
  return request;
}

class ImageSupplyTest : public ::testing::Test {
 protected:
  struct Answer {
    std::shared_ptr<TokenStream> stream;
    RequestId id{};
    std::vector<TokenId> right;
    std::map<uint32_t, std::vector<TokenId>> choices = {};
    std::optional<RequestSummary> end = {};
  };

  ImageSupplyTest() {
    scheduler_.max_batch = 4;
    scheduler_.max_batch_tokens = 23;
    scheduler_.max_logits_rows = 8;
    scheduler_.store_wait_us = 3'600'000'000;
    fake_.vocab_size = kLettersVocab;
    fake_.limits = {44, 4, 8};
    fake_.images.line_pairs = 1;
  }

  // Also a restart, after which only the store has anything.
  void Start(bool with_store = false) {
    engine_ = nullptr;
    runner_.emplace(fake_);
    KvCache::Options kv;
    kv.layout = runner_->kv_layout();
    kv.block_counts = {fake_.block_count, fake_.block_count};
    kv.max_sequences = scheduler_.max_batch + StoreLoader::kMaxLoading;
    kv.max_sequence_tokens = 256;
    kv.states = {fake_.state_count, scheduler_.max_batch};
    cache_ = KvCache::Create(kv).value();
    Engine::Options options;
    options.scheduler = scheduler_;
    options.encoder = &encoder_;
    if (with_store) {
      if (!store_.has_value()) store_.emplace(kv.layout, /*seed=*/1).set_faults(false);
      const size_t piece = BlockCodec(kv.layout, std::nullopt).largest_sealed_bytes();
      options.stores = {&*store_};
      options.buffers = BlockBuffers::Create(piece, 256 * piece).value();
    }
    engine_ = std::make_unique<Engine>(options, *runner_, *cache_, *tokenizer_, clock_);
  }

  Answer& Submit(GenerateRequest request) {
    std::vector<std::vector<float>> rows;
    std::vector<BatchImage> images;
    for (const PromptImage& image : request.prompt.images) {
      const std::shared_ptr<const Image> pixels = image.pixels();
      rows.push_back(FakeRowsOf(pixels == nullptr ? 0 : pixels->rgb[0], image.shape));
      images.push_back({image.offset, image.shape.rows(), image.shape.columns, rows.back()});
    }
    std::vector<TokenId> all = request.prompt.tokens, right;
    while (right.size() < request.options.max_new_tokens) {
      const std::vector<float> logits = runner_->Logits(all, images);
      const auto best = std::max_element(logits.begin(), logits.end()) - logits.begin();
      all.push_back(right.emplace_back(TokenId{static_cast<int32_t>(best)}));
    }
    const Engine::Submitted submitted = engine_->Submit(std::move(request), nullptr).value();
    return answers_.emplace_back(Answer{submitted.stream, submitted.id, right});
  }

  // One turn. Returns whether a request is left.
  bool Turn() {
    if (!engine_->RunOnce()) std::this_thread::yield();
    clock_.Advance(1'000);
    cache_->CheckInvariants();
    bool open = false;
    for (Answer& answer : answers_) {
      if (answer.end.has_value()) continue;
      const TokenStream::Batch batch = answer.stream->Take();
      KV_CHECK(!batch.rejected.has_value());
      for (const TokenEvent& event : batch.events)
        answer.choices[event.choice].push_back(event.token);
      answer.end = batch.end;
      open |= !answer.end.has_value();
      if (!answer.end.has_value() || answer.end->end != RequestEnd::kFinished) continue;
      for (const auto& [index, tokens] : answer.choices) EXPECT_EQ(tokens, answer.right);
    }
    return open;
  }

  void Finish() {
    while (Turn()) continue;
    for (int i = 0; i < 20; ++i) Turn();  // For saving.
  }
  RequestSummary Ask(GenerateRequest request) {
    const Answer& answer = Submit(std::move(request));
    Finish();
    return answer.end.value();
  }
  RequestSummary Ask(std::string_view text) { return Ask(RequestWithPictures(text)); }
  uint64_t encoded() const { return engine_->snapshot().images.encoded_tokens; }

  const std::unique_ptr<Tokenizer> tokenizer_ = Letters();
  ManualClock clock_;
  SchedulerOptions scheduler_;
  FakeModelRunner::Options fake_;
  FakeImageEncoder encoder_{clock_};
  std::optional<FaultyStore> store_;
  std::optional<FakeModelRunner> runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<Engine> engine_;
  std::list<Answer> answers_;
};

TEST_F(ImageSupplyTest, TwoPicturesNeverShareKvEvenWithinABlock) {
  Start();
  Ask("abc4what");
  EXPECT_EQ(Ask("abc4where").cached_tokens, 3u + 40 + 2);
  const RequestSummary other = Ask("abc9what");
  EXPECT_EQ(other.cached_tokens, 3u);
  EXPECT_EQ(other.diverged_at, 3u);
  EXPECT_FALSE(other.diverged_by_retokenization);
  // Placeholders that are only text: after a picture, and before one.
  EXPECT_EQ(Ask("abc" + std::string(40, 'z')).cached_tokens, 3u);
  EXPECT_EQ(Ask("abc3").cached_tokens, 3u);
  // Pictures that begin in the last, partial block.
  Ask(RequestWithPictures("d0", 1));
  EXPECT_EQ(Ask("d5").cached_tokens, 1u);
}

TEST_F(ImageSupplyTest, APictureIsEncodedOnceForAllPrefixesAndRequestsOfOneRoot) {
  Start();
  for (char first = 'a'; first < 'i'; ++first)
    Submit(RequestWithPictures(first + std::string("4x")));
  Finish();
  EXPECT_EQ(encoded(), 40u);
  const RequestSummary later = Ask("other4and2and2");
  EXPECT_EQ(later.image_tokens.all, 40u + 24 + 24);
  EXPECT_EQ(later.image_tokens.encoded, 24u);
  GenerateRequest foreign = RequestWithPictures("a4x");
  foreign.root.bytes[0] = 1;
  EXPECT_EQ(Ask(foreign).image_tokens.encoded, 40u);
  engine_->StopTransfers(foreign.root, clock_.Now());
  foreign.prompt.tokens[0] = TokenId{7};
  EXPECT_EQ(Ask(foreign).image_tokens.encoded, 40u);
  EXPECT_EQ(Ask("again4").image_tokens.encoded, 0u);
}

TEST_F(ImageSupplyTest, ARequestFromBeforeAClearLeavesNoRowsInMemoryOrInAStore) {
  Start(/*with_store=*/true);
  Submit(RequestWithPictures("a4x"));
  engine_->StopTransfers({}, clock_.Now());
  Finish();
  EXPECT_EQ(Ask("other4").image_tokens.encoded, 40u);
  EXPECT_EQ(Ask("again4").image_tokens.encoded, 0u);
}

TEST_F(ImageSupplyTest, RowsOutliveARestartUnlessTheRequestForbidsStoring) {
  Start(/*with_store=*/true);
  GenerateRequest secret = RequestWithPictures("abc4what");
  secret.no_store = true;
  Ask(secret);
  EXPECT_EQ(store_->blocks(), 0u);
  EXPECT_EQ(engine_->snapshot().images.cached_bytes, 0u);
  EXPECT_EQ(Ask("abc4and1andawholeblockmore").image_tokens.encoded, 56u);
  Start(/*with_store=*/true);
  const RequestSummary same = Ask("abc4and1andawholeblockmore");
  EXPECT_EQ(same.cached_tokens, 79u);  // All but the last token.
  EXPECT_EQ(same.image_tokens.loaded, 0u);
  EXPECT_EQ(Ask("1first").image_tokens.loaded, 16u);
  EXPECT_EQ(encoded(), 0u);
}

TEST_F(ImageSupplyTest, AStoreThatDoesNotAnswerIsNotWaitedForForever) {
  scheduler_.store_wait_us = 0;
  Start(/*with_store=*/true);
  store_->set_dead(true);
  EXPECT_EQ(Ask("abc1").image_tokens.encoded, 16u);
}

TEST_F(ImageSupplyTest, ARecurrentModelKeepsAStateBeforeAPictureEnds) {
  fake_.state_bytes = 64;
  fake_.state_count = 16;
  Start();
  Ask("abc4" + std::string(40, 'q'));
  EXPECT_EQ(Ask("abc4why").cached_tokens, 32u);
}

TEST_F(ImageSupplyTest, AStreamKeepsItsPaceBesideTheEncoder) {
  scheduler_.always_keep_pace = true;
  Start();
  const Answer& stream = Submit(RequestWithPictures("abc", 200));
  for (int i = 0; i < 5; ++i) Turn();
  Submit(RequestWithPictures("44444"));
  TimeUs longest_us = 0;
  while (encoded() == 0 && !stream.end.has_value()) {
    const TimeUs before = clock_.Now();
    Turn();
    longest_us = std::max(longest_us, clock_.Now() - before);
  }
  EXPECT_LE(longest_us, scheduler_.step_target_us);  // The whole picture takes five times as long.
  Finish();
}

TEST_F(ImageSupplyTest, TheEncoderGoesOnWhileAnyRequestWantsItsPicture) {
  Start();
  const RequestId first = Submit(RequestWithPictures("4a")).id;
  const Answer& second = Submit(RequestWithPictures("b4"));
  while (encoder_.started == 0) Turn();
  engine_->Cancel(first);
  Finish();
  EXPECT_EQ(second.end->end, RequestEnd::kFinished);
  EXPECT_EQ(encoder_.started, 1);
  const RequestId alone = Submit(RequestWithPictures("9")).id;
  while (encoder_.started == 1) Turn();
  engine_->Cancel(alone);
  Finish();
  EXPECT_EQ(encoder_.open_jobs, 0);
  EXPECT_EQ(encoded(), 40u);
}

TEST_F(ImageSupplyTest, ImagesThatCannotBeComputedEndTheirRequest) {
  fake_.images.bidirectional = ImageInput::Bidirectional::kAllLayers;
  fake_.limits.max_rows = 40;
  Start();
  GenerateRequest request = RequestWithPictures("a1");
  request.prompt.images[0].pixels = [] { return nullptr; };
  EXPECT_EQ(Ask(request).end, RequestEnd::kNoMemory);
  EXPECT_EQ(Ask("a1").end, RequestEnd::kFinished);
  request.prompt.tokens.pop_back();
  EXPECT_FALSE(engine_->Submit(request, nullptr).ok());
  EXPECT_FALSE(engine_->Submit(RequestWithPictures("4"), nullptr).ok());
}

TEST_F(ImageSupplyTest, NoPreemptionOrFaultOfAStoreChangesAnAnswer) {
  scheduler_.store_wait_us = 0;
  scheduler_.speculate = Speculation::kNgram;
  fake_.block_count = 14;
  uint64_t preemptions = 0;
  for (uint64_t seed = 0; seed < 9; ++seed) {
    SCOPED_TRACE(seed);
    fake_.images.bidirectional = static_cast<ImageInput::Bidirectional>(seed % 3 == 1);
    fake_.state_bytes = seed % 3 == 2 ? 64 : 0;
    fake_.state_count = seed % 3 == 2 ? 12 : 0;
    engine_ = nullptr;
    store_.reset();
    Start(/*with_store=*/true);
    store_->set_faults(true);
    Rng rng(seed);
    for (int i = 0; i < 30; ++i) {
      constexpr std::string_view kParts[] = {"abc", "zzzzzzzz", "0", "5", "1", "4", "9"};
      std::string text;
      for (int64_t parts = rng.Between(1, 4); parts > 0; --parts) text += kParts[rng.Below(7)];
      GenerateRequest request =
          RequestWithPictures(text, static_cast<uint32_t>(rng.Between(1, 20)));
      request.choice_count = static_cast<uint32_t>(rng.Between(1, 3));
      request.priority = static_cast<int32_t>(rng.Below(3));
      request.no_store = rng.Below(8) == 0;
      const RequestId id = Submit(std::move(request)).id;
      for (uint64_t turns = rng.Below(12); turns > 0; --turns) Turn();
      if (rng.Below(8) == 0) engine_->Cancel(id);
    }
    Finish();
    preemptions += engine_->snapshot().scheduler.preemptions;
  }
  EXPECT_GT(preemptions, 0u);
}

}  // namespace
}  // namespace kvasir
