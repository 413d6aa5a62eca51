#include "engine/draft/draft_kv.h"

#include <algorithm>
#include <array>
#include <utility>

#include "base/check.h"

namespace kvasir {

DraftKv::DraftKv(ModelRunner& runner, KvCache& kv, const BlockHash& root, uint32_t vocab_size)
    : runner_(runner), kv_(kv), root_(root), sampler_(vocab_size, runner.config().vocab_size) {
  batch_.sequences.reserve(runner.limits().max_sequences);
  added_.reserve(runner.limits().max_sequences);
}

BlockHash DraftKv::RootOf(const BlockHash& request_root) const {
  const std::array both = {root_, request_root};
  return DigestOf(std::as_bytes(std::span(both)));
}

// The draft sees neither images nor adapters, so it needs no other mark.
void DraftKv::Begin(Text& text, const Choice& choice) {
  if (const KvMark* const mark = FindMemberMark(choice.request->want.marks)) text.marks = {*mark};
}

KvPrompt DraftKv::PromptOf(Text& text, std::span<const TokenId> known) const {
  const BlockHash root = RootOf(text.request_root);
  const size_t block_tokens = kv_.layout().block_tokens;
  std::vector<BlockHash>& names = text.names;
  while (names.size() < known.size() / block_tokens) {
    const size_t begin = names.size() * block_tokens;
    names.push_back(ChildHash(names.empty() ? root : names.back(),
                              known.subspan(begin, block_tokens),
                              MarksWithin(text.marks, begin, block_tokens)));
  }
  return {.root = root,
          .tokens = known,
          .names = names,
          .marks = text.marks,
          .is_cleared = text.generation.has_ended()};
}

DraftSource::Unread DraftKv::UnreadOf(Text& text, std::span<const TokenId> known) {
  const uint32_t computed =
      text.id.has_value() ? kv_.computed(*text.id) : kv_.MatchTokens(PromptOf(text, known));
  return {computed, static_cast<uint32_t>(known.size()) - 1 - computed};
}

std::optional<uint32_t> DraftKv::MaxGuesses(Text& text, std::span<const TokenId> known) {
  const auto known_count = static_cast<uint32_t>(known.size());
  if (known_count > kv_.max_sequence_tokens()) return std::nullopt;
  uint32_t rows = kv_.max_sequence_tokens() - known_count;
  if (kv_.layout().staged() || kv_.layout().has_states()) {
    // What a step does at the border of a unit cannot be undone (KvCache::max_guessed_rows).
    rows = std::min(rows, kUnitTokens - 1 - (known_count - 1) % kUnitTokens);
  }
  return rows + 1;  // The last guess needs no row.
}

void DraftKv::Open(Text& text, std::span<const TokenId> known) {
  if (!text.id.has_value()) text.id = kv_.Open(PromptOf(text, known));
  KV_CHECK(text.id.has_value());
}

bool DraftKv::AddKnown(Text& text, std::span<const TokenId> known, uint32_t max_rows) {
  Open(text, known);
  const SequenceId id = text.id.value_or(SequenceId());
  const std::span<const TokenId> unread = known.subspan(kv_.computed(id));
  const size_t rows = std::min<size_t>(unread.size(), max_rows);
  text.guessed_rows = 0;
  if (!Add(id, 0, unread.first(rows), /*with_logits=*/rows == unread.size())) return false;
  added_.back().commits = true;
  return true;
}

bool DraftKv::AddGuess(Text& text, std::span<const TokenId> known,
                       std::span<const TokenId> guesses) {
  return text.id.has_value() &&
         Add(*text.id, text.guessed_rows++, guesses.last(1), /*with_logits=*/true);
}

// The rows of `tokens` begin `skipped_rows` after the committed ones.
bool DraftKv::Add(SequenceId id, uint32_t skipped_rows, std::span<const TokenId> tokens,
                  bool with_logits) {
  const auto rows = static_cast<uint32_t>(tokens.size());
  // The model's embedding may have more padding rows than the draft's, and a prompt may name them.
  const bool lacks_token = std::any_of(tokens.begin(), tokens.end(), [this](TokenId token) {
    return static_cast<uint32_t>(Index(token)) >= runner_.config().vocab_size;
  });
  if (lacks_token || !kv_.Reserve(id, skipped_rows + rows, &copies_)) return false;
  BatchSequence& sequence = batch_.sequences.emplace_back();
  sequence.tokens = tokens;
  sequence.start = kv_.computed(id) + skipped_rows;
  sequence.logits_begin = with_logits ? rows - 1 : rows;
  sequence.wants_log_sums = true;
  added_.push_back({id});
  return true;
}

uint32_t DraftKv::Run() {
  runner_.CopyKv(copies_);
  copies_.clear();
  if (added_.empty()) return 0;
  for (size_t i = 0; i < added_.size(); ++i) batch_.sequences[i].kv = kv_.view(added_[i].id);
  runner_.Run(batch_);
  for (size_t i = 0; i < added_.size(); ++i) {
    if (added_[i].commits) kv_.Commit(added_[i].id, batch_.sequences[i].tokens);
  }
  const uint32_t rows = batch_.row_count();
  batch_.sequences.clear();
  added_.clear();
  return rows;
}

void DraftKv::Accept(Text& text, std::span<const TokenId> right) {
  const size_t rows = std::min<size_t>(right.size(), std::exchange(text.guessed_rows, 0));
  if (text.id.has_value()) kv_.Commit(*text.id, right.first(rows));
}

void DraftKv::Close(Text& text) {
  if (text.id.has_value()) kv_.Close(*text.id);
  text.id.reset();
}

void DraftKv::Clear(const BlockHash& request_root) {
  // A member's mark has the name of the request's root, and not that of the draft's.
  std::array roots = {RootOf(request_root), request_root};
  std::ranges::sort(roots);
  for (const BlockHash& root : roots) kv_.HideUsed(root);
  for (std::optional<KvCursor> next = KvCursor(); next.has_value();) {
    next = kv_.listing().Clear(roots, *next, /*max_looked_at=*/4096).next;
  }
}

}  // namespace kvasir
