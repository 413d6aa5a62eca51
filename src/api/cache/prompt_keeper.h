// PromptKeeper: prefills one named prompt before its first question, and keeps its KV pinned.
//
// The KV lies under the root of the prompt's group, or without keys under the common one, so chats find
// it as any other prefix. It is computed again after a new text, a new date or a clear. KV that was lost
// in another way comes back after growing pauses, and only if it can be pinned.
// Thread: one; it never waits for the engine.
#ifndef KVASIR_API_CACHE_PROMPT_KEEPER_H_
#define KVASIR_API_CACHE_PROMPT_KEEPER_H_

#include <cstdint>
#include <future>
#include <memory>
#include <optional>
#include <string>
#include <utility>

#include "api/service.h"
#include "base/growing_pause.h"
#include "kv/kv_cache.h"

namespace kvasir {

class PromptKeeper {
 public:
  // `shares_kv`: requests find the KV of others. REQUIRES: `model` is a decoder, and the service has this prompt.
  PromptKeeper(ApiService& service, std::shared_ptr<const ServedModel> model, std::string name,
               bool shares_kv)
      : service_(service),
        model_(std::move(model)),
        status_{std::move(name)},
        shares_kv_(shares_kv) {}

  // To be called several times a second, with the time of the engine's clock.
  void Poll(TimeUs now);
  const PromptStatus& status() const { return status_; }
  // Ends a running prefill, so that it does not delay a drain.
  void Cancel();
  // REQUIRES: the engine has stopped.
  void Unpin(KvCache& cache) const;

 private:
  enum class Phase : uint8_t {
    kIdle,        // There is nothing to prefill.
    kUncomputed,  // The prefill waits for its time.
    kPrefilling,  // `prefill_` is set.
    kComputed,    // The next pin waits for its time.
    kPinning,     // `pinning_` is valid.
  };
  // The blocks that are kept. Their last one names them all.
  struct Blocks {
    BlockHash root;
    BlockHash last;
    friend bool operator==(const Blocks&, const Blocks&) = default;
  };
  struct Pinning {
    KvPinOutcome outcome = KvPinOutcome::kNotCached;
    uint64_t needed_bytes = 0;  // The KV memory with which the pin would fit.
  };

  // The account for which the server prefills; nullopt if it cannot know the users beforehand.
  std::optional<uint32_t> FindUser(const NamedPrompt& prompt) const;
  void Follow(const NamedPrompts::Prompt& prompt, const std::tm& today);
  // Sets the status's tag and tokens, and `start_`. Returns whether the text can be used.
  bool FindStart(const std::tm& today);
  void StartAgain(TimeUs not_before);
  void Submit(TimeUs now);
  void HearPrefill();
  void AskForPin(TimeUs now);
  void HearPin(const Pinning& pinning);

  ApiService& service_;
  const std::shared_ptr<const ServedModel> model_;
  PromptStatus status_;
  const bool shares_kv_;

  NamedPrompts::Prompt prompt_;  // These three have decided on the next three.
  int day_of_year_ = 0;
  std::optional<uint32_t> user_;
  std::string salt_;
  Prompt start_;
  std::optional<Blocks> blocks_;  // Set unless the phase is kIdle.

  Phase phase_ = Phase::kIdle;
  ClearGeneration generation_;
  std::optional<RequestEngine::Submitted> prefill_;
  std::future<Pinning> pinning_;
  bool lacks_room_ = false;
  TimeUs acts_at_ = 0;                          // The next prefill or pin waits until then.
  GrowingPause pause_{1'000'000, 600'000'000};  // From one prefill of these blocks to the next.
};

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_PROMPT_KEEPER_H_
