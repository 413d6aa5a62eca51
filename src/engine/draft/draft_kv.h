// DraftKv: runs a draft model over texts, and keeps their KV in the draft's own cache.
//
// The cache is a KvCache like the model's, so a system prompt or an earlier turn is read only once.
// Its roots are derived from those of the requests, which keeps tenants apart. Only known tokens are
// committed. The rows of guesses lie in reserved slots after them, until Accept commits the right
// ones; later rows overwrite the others.
//
// Thread: engine thread. Only the first use of a text allocates.
#ifndef KVASIR_ENGINE_DRAFT_DRAFT_KV_H_
#define KVASIR_ENGINE_DRAFT_DRAFT_KV_H_

#include <cstdint>
#include <optional>
#include <span>
#include <vector>

#include "base/ids.h"
#include "kv/block_hash.h"
#include "kv/kv_cache.h"
#include "model/batch.h"
#include "model/runner.h"

namespace kvasir {

class DraftKv {
 public:
  // The draft's view of one answer. Below, `known` are the answer's prompt and tokens so far.
  struct Text {
    BlockHash request_root;
    std::vector<BlockHash> names;  // The full blocks that were known when it was opened.
    std::optional<SequenceId> id;  // Set from Open until Close.
    uint32_t guessed_rows = 0;     // Computed after the committed tokens.
  };

  // `root` names the draft and its KV format. The runner and the cache must outlive this object.
  DraftKv(ModelRunner& runner, KvCache& kv, const BlockHash& root);

  // How many of the known tokens the draft need not read; fewer than all.
  uint32_t Computed(Text& text, std::span<const TokenId> known);
  // Takes what the cache has of the text, unless it is open. REQUIRES: the cache has a free sequence.
  SequenceId Open(Text& text, std::span<const TokenId> known);
  // How many tokens the draft can guess after `known_count` tokens; 0 if its context is full.
  uint32_t MaxGuesses(uint32_t known_count) const;

  // These two add rows to the next Run, at most once for each text. False if the draft lacks the
  // memory or a token; the caller then closes the text. The tokens must stay valid until Run.
  // AddKnown adds up to `max_rows` unread tokens, with logits if they end `known`.
  [[nodiscard]] bool AddKnown(Text& text, std::span<const TokenId> known, uint32_t max_rows);
  // REQUIRES: all known tokens and all guesses but the last were computed.
  [[nodiscard]] bool AddGuess(Text& text, std::span<const TokenId> guesses);
  // Computes what was added. Returns the number of rows.
  uint32_t Run();

  // The first guesses have become known tokens, and are followed by another known token.
  void Accept(Text& text, std::span<const TokenId> right);
  void Close(Text& text);

  // Forgets all texts under a request's root. REQUIRES for DropRoot: none of them is open.
  void DropRoot(const BlockHash& request_root) { kv_.DropRoot(RootOf(request_root)); }
  // As DropRoot, but keeps the open texts, and looks at all cached blocks.
  void Clear(const BlockHash& request_root);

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
  Batch batch_;
  std::vector<Added> added_;  // By batch sequence.
  std::vector<KvCopy> copies_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_DRAFT_KV_H_
