// KeptPrompt: the texts of one named prompt, and how far their KV has come. A plain prompt has one text,
// and a library has one for each part of a document. Thread: the PromptKeeper's.
#ifndef KVASIR_API_CACHE_KEPT_PROMPT_H_
#define KVASIR_API_CACHE_KEPT_PROMPT_H_

#include <cstdint>
#include <ctime>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>

#include "api/cache/prompt_cache.h"
#include "api/served_library.h"
#include "api/service.h"

namespace kvasir {

struct KeptText {
  enum class Phase : uint8_t {
    kUnchecked,  // Nobody has looked for its KV yet.
    kMissing,    // It waits for its first prefill.
    kLost,       // It waits for another prefill, because its KV was evicted.
    kUnsaved,    // Only the memory has it. Another prefill gives it to the stores.
    kReady,
    kOnDemand,  // It has no room, or cannot be used. Its first question computes it.
  };

  PromptStatus::State state() const;

  std::optional<ChosenPart> part;  // nullopt for a plain prompt.
  uint32_t tokens = 0;             // Without the template's and the instruction's.
  // Whether it fits the memory or a store. Only such a text is computed again after a loss.
  bool has_room = false;
  PromptCache::Start start =
      nullptr;  // Null until it is needed, and if the text has no whole block.
  Phase phase = Phase::kUnchecked;
  bool is_pinned = false;
};

class KeptPrompt {
 public:
  // The references must outlive it. REQUIRES: the service has this prompt.
  KeptPrompt(ApiService& service, const ServedModel& model, const PromptCache& cache,
             const std::string& name)
      : service_(service),
        model_(model),
        cache_(cache),
        library_(service.FindLibrary(name)),
        status_{name} {}

  // Takes a new text, new documents, a new date and a clear. True if there was any.
  bool Follow();
  // Whether a prefill of that text has become useless since.
  bool Outdates(const KeptText& text) const;
  // Sets the text's `start`. Without one, it also sets the phase.
  void MakeStart(KeptText& text) const;
  // Publishes and logs what has changed. `us_per_token` is the speed of prefill, or 0 if it is unknown.
  void Report(double us_per_token, TimeUs now);
  // The same for a library's troubles alone. It is cheap enough to be called during a prefill.
  void ReportTroubles();

  bool is_library() const { return library_ != nullptr; }
  std::list<KeptText>& texts() { return texts_; }
  const ClearGeneration& generation() const { return generation_; }

 private:
  void TakeText(bool is_new);
  void TakeDocuments(bool keeps_old);
  uint64_t CountDocuments(PromptStatus* status) const;
  void LogStatus(const PromptStatus& status, TimeUs now);

  ApiService& service_;
  const ServedModel& model_;
  const PromptCache& cache_;
  const std::shared_ptr<ServedLibrary> library_;  // Null for a plain prompt.

  NamedPrompts::Prompt prompt_;  // These three have decided on `texts_`.
  std::shared_ptr<const LibraryView> view_;
  std::tm today_ = {};
  std::list<KeptText> texts_;
  // The texts of documents that must not be prefilled now, but may prove to be unchanged.
  std::map<std::shared_ptr<const Document>, std::list<KeptText>> paused_;
  ClearGeneration generation_;
  PromptStatus status_;  // As last published.
  TimeUs logged_at_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_API_CACHE_KEPT_PROMPT_H_
