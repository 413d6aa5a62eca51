// HeadSource: guesses with the model's draft head, and keeps the head's blocks in the stores.
//
// The head is always level with the model (model/draft/draft_head.h), so it never reads a text.
//
// Stores get an MTP layer's blocks as values under the request's root, when an answer ends. A value
// is a run of blocks, named by its last one. Runs begin at multiples of a fixed length, which fills one
// piece of a value. Shorter ones end where later hits are likely to end. A sequence whose blocks lack
// the head's asks for them, and guesses once the stores have answered. Its steps never wait.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_
#define KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "engine/draft/draft_source.h"
#include "engine/draft/guess_sampler.h"
#include "engine/stores/stored_values.h"
#include "kv/kv_cache.h"

namespace kvasir {

class DraftHead;

class HeadSource : public DraftSource {
 public:
  // `kv` is the model's cache. The references must outlive this object, and the first two the work
  // of `values` too.
  HeadSource(DraftHead& head, const KvCache& kv, StoredValues& values);

  void AdvanceTo(TimeUs now) override { now_ = now; }
  void Begin(Text& text, const Choice& choice) override;
  void Follow(Text& text, const Choice& choice) override;
  Unread UnreadOf(Text& text, std::span<const TokenId> known) override {
    return {static_cast<uint32_t>(known.size()) - 1, 0};
  }
  std::optional<uint32_t> MaxGuesses(Text& text, std::span<const TokenId> known) override;
  bool AddKnown(Text& text, std::span<const TokenId> known, uint32_t max_rows) override {
    return AddGuess(text, known, {});
  }
  bool AddGuess(Text& text, std::span<const TokenId> known,
                std::span<const TokenId> guesses) override;
  uint32_t Run() override;
  void Guess(Text& text, uint32_t index, const Sequence& sequence, Guesses* guesses) override;
  void Close(Text& text) override;
  KvUsage usage() const override;
  uint64_t incomplete_guesses() const override { return incomplete_guesses_; }

 private:
  // These are about the run that ends after `end` blocks.
  std::span<const BlockHash> RunOf(const Text& text, uint32_t end) const;
  ValueKey KeyOf(const Text& text, uint32_t end) const;
  void Load(const Text& text, uint32_t end);
  void Save(const Text& text, uint32_t end);

  DraftHead& head_;
  const KvCache& kv_;
  StoredValues& values_;
  const uint32_t run_blocks_;  // 0: nothing is stored.
  GuessSampler sampler_;
  TimeUs now_ = 0;
  std::vector<TokenId> next_tokens_;  // Scratch.
  uint64_t incomplete_guesses_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_
