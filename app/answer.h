// Answer: the answer to one prompt with its times, and the Answerer that generates it.
#ifndef KVASIR_APP_ANSWER_H_
#define KVASIR_APP_ANSWER_H_

#include <atomic>
#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "engine/engine.h"
#include "engine/loading/loaded_model.h"
#include "engine/scheduler/sequence.h"
#include "server/flags/sampling_flags.h"
#include "server/model/open_model.h"
#include "server/model/speculation_flag.h"
#include "server/store_opener.h"

namespace kvasir {

struct Answer {
  std::string text;
  std::vector<TokenId> tokens;  // All that were sampled.
  uint32_t prompt_tokens = 0;
  uint32_t cached_tokens = 0;
  StoreSkips store_skips{};
  uint32_t draft_tokens = 0;           // Guesses that were verified,
  uint32_t accepted_draft_tokens = 0;  // and those of them that were right.
  FinishReason finish = FinishReason::kNone;
  double prompt_s = 0.0;  // Until the first token was chosen.
  double decode_s = 0.0;  // From the first token to the last.

  // Tokens a second after the first; 0 for fewer than two tokens.
  double decode_tok_s() const {
    return tokens.size() < 2 || decode_s <= 0.0 ? 0.0 : (tokens.size() - 1) / decode_s;
  }
  double prompt_tok_s() const {
    return prompt_s <= 0.0 ? 0.0 : (prompt_tokens - cached_tokens) / prompt_s;
  }

  // "42 prompt tokens (0 reused), 128 generated, 153.2 tokens/s, 60 of 75 guesses right"; without
  // guesses nothing is said about them. It also says why saved KV was not loaded.
  std::string Summary() const;
};

// If the answer ended because the context was full, returns a clause that says so and explains how
// to get `max_new_tokens` (UINT32_MAX: the user gave no length). Otherwise empty.
std::string FullContextNote(const LoadedModel& model, const Answer& answer,
                            uint32_t max_new_tokens);

// Answers one prompt after the other, on the calling thread. It keeps KV on the disk as a server does.
class Answerer {
 public:
  // Fetches and loads the model. `disk` has the options of AddDiskOptions.
  static StatusOr<std::unique_ptr<Answerer>> Open(ModelFlags& flags, SpeculationFlag& speculate,
                                                  const StoreFlags& disk);
  // Waits, within the engine's limit, until the disk has the KV.
  ~Answerer();

  // A terminal shows how much of a long prompt has been read.
  // `show` is called with each piece of text as it comes. Ends early, with kCancelled, when Interrupted()
  // is set (terminal.h); the flag is not cleared.
  StatusOr<Answer> Generate(Prompt prompt, SequenceOptions options,
                            const std::function<void(std::string_view)>& show);

  // Until the next Generate, another thread saves KV, and reads ahead how the next prompt will begin.
  void WorkMeanwhile(std::optional<Prompt> next);

  AdapterChoice adapter() const { return DefaultAdapter(opened_.adapters); }
  const TextModel& text() const { return opened_.TextOf(adapter()); }
  LoadedModel& model() { return *opened_.model; }
  double load_s() const { return load_s_; }  // The time that loading the model took.
  bool saves_kv() const { return !stores_.stores.empty(); }
  WantedPlaces wanted_places() const { return engine_->wanted_places(); }

 private:
  Answerer() = default;
  Status OpenEngine(const ModelFlags& flags, Speculation speculate, StoreOpener& stores);
  // One turn of the engine, or a short sleep. False if it has nothing left to do.
  bool Work();
  void StopWorkingMeanwhile();

  OpenedModel opened_;
  double load_s_ = 0.0;
  OpenedStores stores_;
  SteadyClock clock_;
  std::unique_ptr<Engine> engine_;
  Prediction prediction_;  // What it needs of the last request.
  std::atomic<bool> stop_working_{false};
  std::thread worker_;
};

// For one of Ollama's models, its parameters replace `defaults` and fill what the options leave open.
Status ApplyPreset(const ModelPreset& preset, const TextModel& text, SamplingOptions& defaults,
                   SamplingFlags& sampling, std::optional<uint32_t>& max_tokens);

}  // namespace kvasir

#endif  // KVASIR_APP_ANSWER_H_
