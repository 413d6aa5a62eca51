// HeadSource: guesses with the model's draft head, and keeps the head's blocks in the stores.
//
// The head is always level with the model (model/draft/draft_head.h), so it never reads a text. Its guess
// is what the answer's Sequence chooses from its logits: with the same grammar, penalties and random number.
//
// Stores get an MTP layer's blocks as values under the request's root, when an answer ends. A value
// is a run of blocks, named by its last one. Runs begin at multiples of a fixed length, which fills one
// piece of a value. Shorter ones end where later hits are likely to end. A sequence whose blocks lack
// the head's asks for them, and guesses once the stores have answered. Its steps never wait.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_
#define KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "engine/draft/draft_source.h"
#include "engine/sampling/sampler.h"
#include "engine/stores/own_blocks.h"
#include "engine/stores/stored_values.h"
#include "kv/kv_cache.h"

namespace kvasir {

class DraftHead;

class HeadSource : public DraftSource {
 public:
  // `kv` is the model's cache. The references must outlive this object, and the first two the work
  // of `values` too.
  HeadSource(DraftHead& head, const KvCache& kv, StoredValues& values);

  void Begin(const Choice& answer, TimeUs now) override;
  void Follow(const Choice& answer) override;
  void End(SequenceId answer, TimeUs now) override;
  void Clear(const BlockHash& request_root) override;
  std::optional<uint32_t> MaxGuesses(const Choice& answer) override;
  void Add(const Choice& answer, const Guesses& guesses) override;
  uint32_t Run() override;
  void Guess(const Choice& answer, uint32_t index, Guesses* guesses) override;
  KvUsage usage() const override;
  uint64_t incomplete_guesses() const override { return incomplete_guesses_; }

 private:
  // What it takes to load and save the head's blocks of one answer.
  struct Text {
    BlockHash request_root;
    OwnBlocks own;
    uint32_t marked_blocks = UINT32_MAX;  // These two are as in Choice.
    uint32_t shared_blocks = UINT32_MAX;
    std::vector<BlockHash> names;  // Those of its first full blocks.
    BlockHash next_name;           // That of the block after them, if the planned step fills it.
    // The numbers of blocks after which later hits may end; empty: the stores get nothing.
    std::vector<uint32_t> saved_ends;
    std::shared_ptr<const void> loading;  // Each load from the stores has a copy until it ends.
  };

  // These are about the run that ends after `end` blocks.
  std::span<const BlockHash> RunOf(const Text& text, uint32_t end) const;
  ValueKey KeyOf(const Text& text, uint32_t end) const;
  void Load(const Text& text, uint32_t end, TimeUs now);
  void Save(const Text& text, uint32_t end, TimeUs now);

  DraftHead& head_;
  const KvCache& kv_;
  StoredValues& values_;
  const uint32_t run_blocks_;  // 0: nothing is stored.
  std::vector<Text> texts_;    // By the id of the answer's sequence.
  SamplerScratch sampler_scratch_;
  std::vector<TokenId> next_tokens_;  // Scratch.
  uint64_t incomplete_guesses_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_HEAD_SOURCE_H_
