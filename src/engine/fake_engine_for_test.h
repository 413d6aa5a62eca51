// FakeEngine: an Engine on a FakeModelRunner, whose tokens are the letters a to z.
//
// Its steps take their time on a ManualClock. So a test sees the same decisions on every machine.
// Thread: as Engine; Continuation may be called by any.
#ifndef KVASIR_ENGINE_FAKE_ENGINE_FOR_TEST_H_
#define KVASIR_ENGINE_FAKE_ENGINE_FOR_TEST_H_

#include <algorithm>
#include <cstdint>
#include <memory>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/manual_clock_for_test.h"
#include "engine/engine.h"
#include "engine/loading/text_model.h"
#include "engine/stores/store_loader.h"
#include "gguf/writer_for_test.h"
#include "model/testing/fake_runner.h"

namespace kvasir {

class FakeEngine {
 public:
  static constexpr uint32_t kVocabSize = 26;
  static constexpr uint32_t kContextTokens = 1024;

  struct Options {
    SchedulerOptions scheduler = {};
    std::vector<BlockStore*> stores = {};
    uint32_t block_count = 256;   // In each group.
    TimeUs row_us = 0;            // The time to compute one token.
    uint32_t computing = 0;       // As in StateCounts. 0: the model has no recurrent layer.
    uint32_t buffer_count = 256;  // For transfers to and from the stores.
    DeviceProfile device = {};
  };
  // `clock` and the stores must outlive it.
  FakeEngine(const Options& options, ManualClock& clock) : runner_(options, clock) {
    KvCache::Options kv;
    kv.layout = runner_.kv_layout();
    kv.block_counts = {options.block_count, options.block_count};
    kv.max_sequences = options.scheduler.max_batch + MaxSuspended(options.scheduler.max_batch) +
                       StoreLoader::kMaxLoading;
    kv.max_sequence_tokens = kContextTokens;
    kv.states = {kStateSlots, options.computing};
    cache_ = KvCache::Create(kv).value();
    Engine::Options engine;
    engine.scheduler = options.scheduler;
    engine.stores = options.stores;
    const size_t piece = BlockCodec(kv.layout, std::nullopt).largest_sealed_bytes();
    engine.buffers = BlockBuffers::Create(piece, options.buffer_count * piece).value();
    engine_ = std::make_unique<Engine>(engine, runner_, *cache_, text_->tokenizer(), clock);
  }

  static KvLayout Layout() { return FakeModelRunner(SizesFor(Options())).kv_layout(); }
  static std::vector<TokenId> Tokens(std::string_view letters) {
    std::vector<TokenId> tokens;
    for (const char letter : letters) tokens.push_back(TokenId{letter - 'a'});
    return tokens;
  }

  Engine& engine() { return *engine_; }
  const TextModel& text() const { return *text_; }

  // The likeliest `count` letters after a prompt, found without the engine and without any KV.
  std::string Continuation(const std::string& prompt, uint32_t count) const {
    std::string text;
    while (text.size() < count) {
      const std::vector<float> logits = runner_.Logits(Tokens(prompt + text));
      const auto best = std::max_element(logits.begin(), logits.end()) - logits.begin();
      text.push_back(static_cast<char>('a' + best));
    }
    return text;
  }

 private:
  static constexpr uint32_t kStateSlots = 64;

  class TimedRunner : public FakeModelRunner {
   public:
    TimedRunner(const FakeEngine::Options& options, ManualClock& clock)
        : FakeModelRunner(SizesFor(options)),
          row_us_(options.row_us),
          device_(options.device),
          clock_(clock) {}
    DeviceProfile profile() const override { return device_; }
    void Run(const Batch& batch) override {
      FakeModelRunner::Run(batch);
      clock_.Advance(row_us_ * static_cast<TimeUs>(batch.row_count()));
    }

   private:
    const TimeUs row_us_;
    const DeviceProfile device_;
    ManualClock& clock_;
  };

  static FakeModelRunner::Options SizesFor(const Options& options) {
    const SchedulerOptions& scheduler = options.scheduler;
    FakeModelRunner::Options sizes;
    sizes.vocab_size = kVocabSize;
    sizes.context_length = kContextTokens;
    sizes.limits = {scheduler.max_batch_tokens, scheduler.max_batch, scheduler.max_logits_rows};
    sizes.block_count = options.block_count;
    if (options.computing == 0) return sizes;
    sizes.state_bytes = 64;
    sizes.state_count = kStateSlots;
    sizes.limits.max_sequences = std::max(scheduler.max_batch, options.computing);
    return sizes;
  }

  static std::unique_ptr<TextModel> LoadLetters() {
    std::vector<std::string> letters;
    for (char letter = 'a'; letter <= 'z'; ++letter) letters.emplace_back(1, letter);
    GgufWriter writer;
    writer.String("tokenizer.ggml.model", "gpt2");
    writer.String("tokenizer.ggml.pre", "gpt-2");
    writer.Strings("tokenizer.ggml.tokens", letters);
    writer.String("tokenizer.chat_template", "{% for m in messages %}{{ m.content }}{% endfor %}");
    const std::string bytes = writer.Finish();
    return TextModel::Load(GgufFile::Parse(BytesOf(bytes)).value()).value();
  }

  const std::unique_ptr<TextModel> text_ = LoadLetters();
  TimedRunner runner_;
  std::unique_ptr<KvCache> cache_;
  std::unique_ptr<Engine> engine_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_FAKE_ENGINE_FOR_TEST_H_
