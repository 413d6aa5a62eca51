// DraftKv: runs a draft model over texts, and keeps their KV in the draft's own cache.
//
// The cache is a KvCache like the model's, so a system prompt or an earlier turn is read only once.
// Its roots are derived from those of the requests, and it takes over their member marks, which keeps
// tenants apart. Only known tokens are committed. The rows of guesses lie in reserved slots after
// them, until Accept commits the right ones; later rows overwrite the others.
//
// Thread: engine thread. Only the first use of a text allocates.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_KV_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_KV_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "engine/draft/draft_source.h"
#include "engine/draft/guess_sampler.h"
#include "kv/block_hash.h"
#include "kv/kv_cache.h"
#include "model/batch.h"
#include "model/runner.h"

namespace kvasir {

class DraftKv : public DraftSource {
 public:
  // `root` names the draft and its KV format, and `vocab_size` is the model's. The runner and the cache must outlive this object.
  DraftKv(ModelRunner& runner, KvCache& kv, const BlockHash& root, uint32_t vocab_size);

  void AdvanceTo(TimeUs now) override { kv_.AdvanceTo(now); }
  void Begin(Text& text, const Choice& choice) override;
  Unread UnreadOf(Text& text, std::span<const TokenId> known) override;
  // REQUIRES: the cache has a free sequence.
  void Open(Text& text, std::span<const TokenId> known) override;
  std::optional<uint32_t> MaxGuesses(Text& text, std::span<const TokenId> known) override;
  bool AddKnown(Text& text, std::span<const TokenId> known, uint32_t max_rows) override;
  bool AddGuess(Text& text, std::span<const TokenId> known,
                std::span<const TokenId> guesses) override;
  uint32_t Run() override;
  void Guess(Text& text, uint32_t index, const Sequence& sequence, Guesses* guesses) override {
    sampler_.Append(sequence, runner_.logits_row(index), guesses);
  }
  void Accept(Text& text, std::span<const TokenId> right) override;
  void Close(Text& text) override;
  void DropRoot(const BlockHash& request_root) override { kv_.DropRoot(RootOf(request_root)); }
  void EvictCleared(const BlockHash& request_root) override {
    kv_.listing().EvictCleared(RootOf(request_root));
  }
  void Clear(const BlockHash& request_root) override;
  KvUsage usage() const override { return kv_.usage(); }

 private:
  struct Added {
    SequenceId id{};
    bool commits = false;
  };

  BlockHash RootOf(const BlockHash& request_root) const;
  KvPrompt PromptOf(Text& text, std::span<const TokenId> known) const;
  bool Add(SequenceId id, uint32_t skipped_rows, std::span<const TokenId> tokens, bool with_logits);

  ModelRunner& runner_;
  KvCache& kv_;
  const BlockHash root_;
  GuessSampler sampler_;
  Batch batch_;
  std::vector<Added> added_;  // By batch sequence.
  std::vector<KvCopy> copies_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_KV_H_
