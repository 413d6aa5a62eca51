// WindowSource: runs a draft model over windows of text. Its tokenizer and its context may be any.
//
// There is a fixed number of windows, each with fixed blocks. A running answer takes a free one, and
// gives it back at its end. So the memory does not depend on the model's context, and no KV is cached,
// shared or saved.
//
// Invariant: a window's KV is that of its `computed` tokens. Before each step, these are cut back to
//            what the text still begins with, and later rows overwrite the others.
// Thread:    engine thread.
#ifndef KVASIR_ENGINE_DRAFT_WINDOW_SOURCE_H_
#define KVASIR_ENGINE_DRAFT_WINDOW_SOURCE_H_

#include <array>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <vector>

#include "base/status.h"
#include "engine/draft/draft_source.h"
#include "engine/draft/draft_text.h"
#include "kv/layout.h"
#include "kv/sizing.h"
#include "model/batch.h"
#include "model/config/model_config.h"
#include "model/kv_memory.h"
#include "model/runner.h"

namespace kvasir {

// kInvalidArgument, with advice, if the model's context is too short for a window.
Status CheckDraftContext(const ModelConfig& draft);

// What the runner of a WindowSource needs.
struct WindowSizes {
  // `max_batch` is the most answers that the model runs at once.
  WindowSizes(KvLayout draft_layout, uint32_t draft_context, uint32_t max_batch,
              const DeviceProfile& device = {});
  WindowSizes(const ModelConfig& draft, uint32_t max_batch, const DeviceProfile& device = {})
      : WindowSizes(KvLayoutFor(draft, kUnitTokens), draft.context_length, max_batch, device) {}

  uint64_t kv_bytes() const;

  uint32_t count;
  uint32_t tokens;  // In each window.
  KvLayout layout;
  std::vector<uint32_t> block_counts;
  uint32_t state_count;
  StepLimits limits;
};

class WindowSource : public DraftSource {
 public:
  // A recurrent state cannot be cut back, so a window keeps those at its last borders.
  static constexpr uint32_t kStatesOfWindow = 3;

  // The references must outlive this object. REQUIRES: `runner` was made for `sizes`.
  WindowSource(ModelRunner& runner, const WindowSizes& sizes, const Tokenizer& model_tokenizer,
               const Tokenizer& draft_tokenizer);

  void End(SequenceId answer, TimeUs now) override;
  std::optional<uint32_t> MaxGuesses(const Choice& answer) override;
  double RoundsPerGuess(const Choice& answer) const override;
  Unread UnreadOf(const Choice& answer) const override;
  uint32_t Read(const Choice& answer, uint32_t max_rows) override;
  void Add(const Choice& answer, const Guesses& guesses) override;
  uint32_t Run() override;
  void Guess(const Choice& answer, uint32_t index, Guesses* guesses) override;
  KvUsage usage() const override;

 private:
  struct Window {
    SequenceId answer;
    uint32_t index;  // In windows_. It also chooses the blocks and the states.
    DraftText text;
    std::vector<TokenId> computed = {};
    // The number of tokens after which each slot has the state; 0: it has none.
    std::array<uint32_t, kStatesOfWindow> state_ends = {};
    std::vector<BlockId> state_targets = {};  // For StateView::to.
    uint32_t logits_begin = 0;                // These two are about the last Run.
    uint32_t logits_count = 0;
  };

  Window* FindWindow(SequenceId answer) const;
  Window& WindowOf(const Choice& answer) const { return *FindWindow(answer.kv); }
  Window* TakeFreeWindow(const Choice& answer);
  void CutBack(Window& window, size_t max_count) const;
  void AddRows(Window& window, size_t end, uint32_t logits_count);
  static StateView PlanStates(Window& window, uint32_t start, uint32_t end);

  ModelRunner& runner_;
  const WindowSizes sizes_;
  const Tokenizer& model_tokenizer_;
  const Tokenizer& draft_tokenizer_;
  std::vector<BlockId> blocks_;                   // Those of all windows, in order.
  std::vector<std::unique_ptr<Window>> windows_;  // Null: it is free.
  Batch batch_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_DRAFT_WINDOW_SOURCE_H_
