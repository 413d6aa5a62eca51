#include "engine/draft/window_source.h"

#include <algorithm>
#include <functional>
#include <utility>

#include "base/check.h"
#include "base/counted.h"

namespace kvasir {
namespace {

// A small model guesses hardly better with more text, and reads this much in about one of the model's
// steps. Repeats of earlier text are left to the n-grams.
constexpr uint32_t kMaxWindowTokens = 512;
constexpr uint32_t kMaxWindowRows = 256;
// The first round needs the logits of the last two tokens, because a guess may replace the last one.
constexpr uint32_t kFirstLogitsRows = 2;
// With fewer unread rows, the Run of the first guess reads them too.
constexpr uint32_t kFirstRoundRows = kUnitTokens;

}  // namespace

Status CheckDraftContext(const ModelConfig& draft) {
  if (draft.context_length >= DraftText::kMinWindowTokens) return OkStatus();
  return InvalidArgument("it has a context of {}, and a draft needs {}; name another model",
                         Counted(draft.context_length, "token"), DraftText::kMinWindowTokens);
}

WindowSizes::WindowSizes(KvLayout draft_layout, uint32_t draft_context, uint32_t max_batch,
                         const DeviceProfile& device)
    : count(std::min(max_batch, device.draft_windows())),
      tokens(std::min(draft_context, kMaxWindowTokens)),
      layout(std::move(draft_layout)),
      block_counts(layout.group_count(), count * layout.BlocksFor(tokens)),
      state_count(layout.has_states() ? count * WindowSource::kStatesOfWindow : 0),
      limits{std::max(kMaxWindowRows, 2 * count * kFirstRoundRows), count,
             count * kFirstLogitsRows} {}

uint64_t WindowSizes::kv_bytes() const {
  const uint64_t states = layout.has_states() ? StateBytes(layout, {state_count, count}) : 0;
  return uint64_t{count} * layout.BlocksFor(tokens) * layout.block_bytes() + states;
}

WindowSource::WindowSource(ModelRunner& runner, const WindowSizes& sizes,
                           const Tokenizer& model_tokenizer, const Tokenizer& draft_tokenizer)
    : runner_(runner),
      sizes_(sizes),
      model_tokenizer_(model_tokenizer),
      draft_tokenizer_(draft_tokenizer),
      windows_(sizes.count) {
  for (uint32_t i = 0; i < sizes.count * sizes.layout.BlocksFor(sizes.tokens); ++i)
    blocks_.push_back(BlockId{i});
}

WindowSource::Window* WindowSource::FindWindow(SequenceId answer) const {
  for (const std::unique_ptr<Window>& window : windows_) {
    if (window != nullptr && window->answer == answer) return window.get();
  }
  return nullptr;
}

WindowSource::Window* WindowSource::TakeFreeWindow(const Choice& answer) {
  const auto free = std::ranges::find_if(windows_, std::logical_not<>());
  if (free == windows_.end()) return nullptr;
  // The tokens in an image's place may be ordinary ones, so the text begins behind the last image.
  const std::vector<PromptImage>& images = answer.request->want.prompt.images;
  const uint32_t first_token = images.empty() ? 0 : images.back().end();
  *free = std::make_unique<Window>(
      Window{answer.kv, static_cast<uint32_t>(free - windows_.begin()),
             DraftText(model_tokenizer_, draft_tokenizer_, sizes_.tokens, first_token)});
  return free->get();
}

void WindowSource::End(SequenceId answer, TimeUs now) {
  if (const Window* const window = FindWindow(answer)) windows_[window->index] = nullptr;
}

std::optional<uint32_t> WindowSource::MaxGuesses(const Choice& answer) {
  Window* window = FindWindow(answer.kv);
  if (window == nullptr) window = TakeFreeWindow(answer);
  if (window == nullptr) return std::nullopt;
  window->text.Follow(answer.sequence->known());
  const size_t count = window->text.tokens().size();
  if (count < kFirstLogitsRows) return 0;
  CutBack(*window, count - kFirstLogitsRows);
  return kMaxDraftTokens;
}

double WindowSource::RoundsPerGuess(const Choice& answer) const {
  constexpr double kLeastRounds = 0.5;
  return std::max(kLeastRounds, WindowOf(answer).text.tokens_per_model_token());
}

void WindowSource::CutBack(Window& window, size_t max_count) const {
  const std::span<const TokenId> tokens = window.text.tokens().first(max_count);
  auto count =
      static_cast<uint32_t>(std::ranges::mismatch(tokens, window.computed).in1 - tokens.begin());
  // The inputs since the newest state are kept, so only a cut before that state loses more.
  if (sizes_.layout.has_states() && count < std::ranges::max(window.state_ends)) {
    std::ranges::replace_if(
        window.state_ends, [count](uint32_t end) { return end > count; }, 0);
    count = std::ranges::max(window.state_ends);
  }
  window.computed.resize(count);
}

DraftSource::Unread WindowSource::UnreadOf(const Choice& answer) const {
  const Window& window = WindowOf(answer);
  const auto computed = static_cast<uint32_t>(window.computed.size());
  const auto rows =
      static_cast<uint32_t>(window.text.tokens().size()) - kFirstLogitsRows - computed;
  return {computed, rows < kFirstRoundRows ? 0 : rows};
}

uint32_t WindowSource::Read(const Choice& answer, uint32_t max_rows) {
  const Unread unread = UnreadOf(answer);
  AddRows(WindowOf(answer), unread.computed + std::min({unread.rows, max_rows, kMaxWindowRows}),
          /*logits_count=*/0);
  return Run();
}

void WindowSource::Add(const Choice& answer, const Guesses& guesses) {
  Window& window = WindowOf(answer);
  const size_t count = window.text.tokens().size();
  const uint32_t logits_count = guesses.round_count == 0 ? kFirstLogitsRows : 1;
  CutBack(window, count - logits_count);
  AddRows(window, count, logits_count);
}

// Adds the rows from the computed ones up to `end`.
void WindowSource::AddRows(Window& window, size_t end, uint32_t logits_count) {
  window.logits_begin = batch_.logits_row_count();
  window.logits_count = logits_count;
  BatchSequence& sequence = batch_.sequences.emplace_back();
  sequence.start = static_cast<uint32_t>(window.computed.size());
  sequence.tokens = window.text.tokens().subspan(sequence.start, end - sequence.start);
  sequence.logits_begin = static_cast<uint32_t>(sequence.tokens.size()) - logits_count;
  sequence.wants_log_sums = true;
  const size_t block_count = sizes_.layout.BlocksFor(sizes_.tokens);
  sequence.kv.blocks.fill(std::span(blocks_).subspan(window.index * block_count, block_count));
  sequence.kv.sequence = SequenceId{window.index};
  if (sizes_.layout.has_states())
    sequence.kv.state = PlanStates(window, sequence.start, static_cast<uint32_t>(end));
  window.computed.insert(window.computed.end(), sequence.tokens.begin(), sequence.tokens.end());
}

// The step begins with the newest state, and writes its last ones over the oldest.
StateView WindowSource::PlanStates(Window& window, uint32_t start, uint32_t end) {
  std::array<uint32_t, kStatesOfWindow>& ends = window.state_ends;
  const auto slot_of = [&](const uint32_t* place) {
    return BlockId{window.index * kStatesOfWindow + static_cast<uint32_t>(place - ends.data())};
  };
  const uint32_t* const newest = &*std::ranges::max_element(ends);
  const uint32_t at = *newest;
  KV_CHECK_LE(start - at, kUnitTokens);
  std::vector<BlockId>& targets = window.state_targets;
  targets.assign((end - 1 - at) / kUnitTokens, kNoBlock);
  const size_t kept_count = std::min<size_t>(targets.size(), kStatesOfWindow - 1);
  for (size_t k = targets.size() - kept_count; k < targets.size(); ++k) {
    uint32_t* const oldest = &*std::ranges::min_element(ends);
    *oldest = at + kUnitTokens * static_cast<uint32_t>(k + 1);
    targets[k] = slot_of(oldest);
  }
  return {at, at == 0 ? kNoBlock : slot_of(newest), targets, window.index};
}

uint32_t WindowSource::Run() {
  const uint32_t rows = batch_.row_count();
  if (rows > 0) runner_.Run(batch_);
  batch_.sequences.clear();
  return rows;
}

void WindowSource::Guess(const Choice& answer, uint32_t index, Guesses* guesses) {
  Window& window = WindowOf(answer);
  const LogitsRow before =
      window.logits_count > 1 ? runner_.logits_row(window.logits_begin) : LogitsRow();
  window.text.Guess(before, runner_.logits_row(window.logits_begin + window.logits_count - 1),
                    guesses);
}

KvUsage WindowSource::usage() const {
  const auto free_count =
      static_cast<uint64_t>(std::ranges::count_if(windows_, std::logical_not<>()));
  KvUsage usage;
  usage.total = sizes_.kv_bytes();
  usage.reserved = usage.total / sizes_.count * (sizes_.count - free_count);
  return usage;
}

}  // namespace kvasir
