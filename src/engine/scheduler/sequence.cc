#include "engine/scheduler/sequence.h"

#include <algorithm>
#include <bit>
#include <utility>

#include "base/check.h"
#include "base/counted.h"

namespace kvasir {
namespace {

Status CheckPrompt(std::span<const TokenId> prompt, uint32_t vocab_size, uint32_t context_tokens,
                   uint32_t max_tokens) {
  if (prompt.empty()) return InvalidArgument("the prompt is empty");
  for (size_t i = 0; i < prompt.size(); ++i) {
    if (Index(prompt[i]) < 0 || static_cast<uint32_t>(Index(prompt[i])) >= vocab_size) {
      return InvalidArgument("token id {} at position {} is outside the vocabulary (0 to {})",
                             Index(prompt[i]), i, vocab_size - 1);
    }
  }
  if (prompt.size() > max_tokens) {
    return InvalidArgument("the prompt has {}, the context of {} has room for at most {}",
                           Counted(prompt.size(), "token"), Counted(context_tokens, "token"),
                           max_tokens);
  }
  return OkStatus();
}

// The token of a mask that has exactly one bit.
std::optional<TokenId> OnlyTokenOf(std::span<const uint64_t> mask) {
  std::optional<TokenId> only;
  for (size_t word = 0; word < mask.size(); ++word) {
    if (mask[word] == 0) continue;
    if (only.has_value() || !std::has_single_bit(mask[word])) return std::nullopt;
    only = TokenId{static_cast<int32_t>(word * 64) + std::countr_zero(mask[word])};
  }
  return only;
}

}  // namespace

StatusOr<std::unique_ptr<Sequence>> Sequence::Create(const Tokenizer& tokenizer,
                                                     uint32_t vocab_size, uint32_t context_tokens,
                                                     std::vector<TokenId> prompt,
                                                     SequenceOptions options) {
  KV_CHECK_GT(context_tokens, 0u);
  const uint32_t max_prompt_tokens = context_tokens - std::min(options.max_new_tokens, 1u);
  KV_RETURN_IF_ERROR(CheckPrompt(prompt, vocab_size, context_tokens, max_prompt_tokens));
  KV_RETURN_IF_ERROR(options.sampling.Validate(vocab_size));
  KV_ASSIGN_OR_RETURN(StopMatcher stop_matcher, StopMatcher::Create(options.stops));
  const Tokenizer& own = options.tokenizer != nullptr ? *options.tokenizer : tokenizer;
  return std::unique_ptr<Sequence>(new Sequence(own, vocab_size, context_tokens, std::move(prompt),
                                                std::move(options), std::move(stop_matcher)));
}

Sequence::Sequence(const Tokenizer& tokenizer, uint32_t vocab_size, uint32_t context_tokens,
                   std::vector<TokenId> prompt, SequenceOptions options, StopMatcher stop_matcher)
    : tokenizer_(&tokenizer),
      options_(std::move(options)),
      known_(std::move(prompt)),
      prompt_tokens_(static_cast<uint32_t>(known_.size())),
      sampler_(options_.sampling, vocab_size, context_tokens, &tokenizer),
      detokenizer_(&tokenizer, {.shown = options_.shown_control_tokens}),
      stop_matcher_(std::move(stop_matcher)) {
  const uint32_t room = context_tokens - prompt_tokens_;
  options_.max_new_tokens = std::min(options_.max_new_tokens, room);
  known_.reserve(known_.size() + options_.max_new_tokens);
  sampler_.NotePrompt(known_);
  if (options_.thoughts.has_value() &&
      (options_.thoughts->has_budget() || !options_.stops.empty())) {
    thoughts_ = options_.thoughts;
  }
  if (options_.grammar != nullptr) matcher_.emplace(options_.grammar, &tokenizer.trie());
  if (thoughts_.has_value()) {
    if (const auto opener = thoughts_->opener(matcher_.has_value())) banned_.push_back(*opener);
  }
  if (options_.min_new_tokens == 0 && !matcher_.has_value()) return;
  for (const TokenId id : tokenizer.end_of_generation()) {
    if (static_cast<uint32_t>(Index(id)) < vocab_size) ends_.push_back(id);
  }
  ends_.insert(ends_.end(), options_.stop_tokens.begin(), options_.stop_tokens.end());
  banned_.insert(banned_.begin(), ends_.begin(), ends_.end());
}

bool Sequence::EndsAnswer(TokenId token) const {
  return (!options_.ignore_eos && tokenizer_->IsEndOfGeneration(token)) ||
         std::ranges::count(options_.stop_tokens, token) > 0;
}

bool Sequence::IsBarred(TokenId token, std::span<const TokenId> ahead) const {
  return sampler_.Suppresses(token) || std::ranges::count(Banned(ahead), token) > 0;
}

std::span<const TokenId> Sequence::Banned(std::span<const TokenId> ahead) const {
  std::span<const TokenId> banned = banned_;
  if (thoughts_.has_value() && banned.size() > ends_.size()) {
    ThoughtTracker thoughts = *thoughts_;
    for (const TokenId token : ahead) thoughts.Add(token);
    if (!thoughts.was_closed()) banned = ends_;
  }
  return banned.subspan(MayEndAfter(ahead) ? ends_.size() : 0);
}

Sequence::Chunk Sequence::NextChunk(uint32_t computed, uint32_t max_tokens) const {
  KV_CHECK(!finished());
  KV_CHECK_LT(computed, known_.size());
  KV_CHECK_GT(max_tokens, 0u);
  const size_t count = std::min<size_t>(known_.size() - computed, max_tokens);
  Chunk chunk;
  chunk.tokens = std::span<const TokenId>(known_).subspan(computed, count);
  chunk.start = computed;
  chunk.ends_known = computed + count == known_.size();
  return chunk;
}

std::optional<TokenId> Sequence::ChooseLargest(TokenId largest,
                                               std::span<const TokenId> ahead) const {
  if (const std::optional<TokenId> dictated = Dictated(ahead)) return dictated;
  if (!chooses_largest()) return std::nullopt;
  if (IsBarred(largest, ahead)) return std::nullopt;
  if (!matcher_.has_value()) return largest;
  GrammarMatcher matcher = *matcher_;
  for (const TokenId token : ahead) KV_CHECK(Follow(token, matcher));
  return Follow(largest, matcher) ? std::optional(largest) : std::nullopt;
}

TokenId Sequence::Choose(const LogitsRow& logits, SamplerScratch& scratch,
                         std::span<const TokenId> ahead) const {
  if (const std::optional<TokenId> dictated = Dictated(ahead)) return *dictated;
  Allow(ahead, &scratch.allowed);
  return ChooseAmong(scratch.allowed, logits, scratch, ahead);
}

void Sequence::Allow(std::span<const TokenId> ahead, std::vector<uint64_t>* mask) const {
  if (!matcher_.has_value()) return mask->clear();
  GrammarMatcher matcher = *matcher_;
  for (const TokenId token : ahead) KV_CHECK(Follow(token, matcher));
  mask->resize(tokenizer_->trie().mask_words());
  matcher.Allow(*mask);
  const auto allow = [&](TokenId id) {
    (*mask)[static_cast<size_t>(Index(id)) / 64] |= uint64_t{1} << (Index(id) % 64);
  };
  for (const TokenId id : ends_) {
    // To a grammar, a stop token is a token like any other.
    if (matcher.can_end() && !options_.ignore_eos && tokenizer_->IsEndOfGeneration(id)) allow(id);
  }
  for (const TokenId id : options_.shown_control_tokens) {
    if (MayFollow(id, matcher)) allow(id);
  }
}

// As in ForcedToken, no bias forbids the only token that the grammar allows.
std::optional<TokenId> Sequence::OnlyAllowed(std::span<const uint64_t> mask,
                                             std::span<const TokenId> ahead) const {
  if (options_.sampling.logit_bias.empty()) return std::nullopt;
  const std::optional<TokenId> only = OnlyTokenOf(mask);
  return only.has_value() && !IsBarred(*only, ahead) ? only : std::nullopt;
}

TokenId Sequence::ChooseAmong(std::span<const uint64_t> mask, const LogitsRow& logits,
                              SamplerScratch& scratch, std::span<const TokenId> ahead) const {
  if (const std::optional<TokenId> only = OnlyAllowed(mask, ahead)) return *only;
  return sampler_.Sample(logits, known_.size() + ahead.size(), scratch, Banned(ahead), ahead, mask);
}

std::optional<TokenId> Sequence::ChooseAmong(std::span<const uint64_t> mask, const BestLogits& best,
                                             SamplerScratch& scratch,
                                             std::span<const TokenId> ahead) const {
  if (const std::optional<TokenId> only = OnlyAllowed(mask, ahead)) return only;
  return sampler_.Sample(best, known_.size() + ahead.size(), scratch, Banned(ahead), ahead, mask);
}

bool Sequence::Follow(TokenId token, GrammarMatcher& matcher) const {
  if (tokenizer_->IsEndOfGeneration(token)) return matcher.can_end() && !options_.ignore_eos;
  const std::string_view bytes = tokenizer_->TokenBytes(token);
  const std::vector<TokenId>& shown = options_.shown_control_tokens;
  const bool is_text =
      !tokenizer_->IsControl(token) || std::find(shown.begin(), shown.end(), token) != shown.end();
  return is_text && !bytes.empty() && matcher.Accept(bytes) == bytes.size();
}

bool Sequence::MayFollow(TokenId token, GrammarMatcher matcher) const {
  return Follow(token, matcher);
}

std::optional<TokenId> Sequence::Dictated(std::span<const TokenId> ahead) const {
  if (!thoughts_.has_value() || !thoughts_->has_budget()) return std::nullopt;
  ThoughtTracker thoughts = *thoughts_;
  for (const TokenId token : ahead) thoughts.Add(token);
  const std::optional<TokenId> dictated = thoughts.dictated();
  if (!dictated.has_value() || !matcher_.has_value()) return dictated;
  GrammarMatcher matcher = *matcher_;
  for (const TokenId token : ahead) KV_CHECK(Follow(token, matcher));
  return Follow(*dictated, matcher) ? dictated : std::nullopt;
}

std::optional<TokenId> Sequence::ForcedToken() {
  KV_CHECK(!finished());
  if (const std::optional<TokenId> dictated = Dictated({})) return dictated;
  const std::optional<uint32_t> only = matcher_.has_value() ? matcher_->OnlyToken() : std::nullopt;
  const std::vector<TokenId>& shown = options_.shown_control_tokens;
  if (!only.has_value() || std::any_of(shown.begin(), shown.end(),
                                       [&](TokenId id) { return MayFollow(id, *matcher_); })) {
    return std::nullopt;
  }
  const TokenId token{static_cast<int32_t>(*only)};
  if (IsBarred(token, {})) return std::nullopt;
  return token;
}

uint32_t Sequence::CountAllowed(std::span<const TokenId> guesses) const {
  if (!matcher_.has_value()) return static_cast<uint32_t>(guesses.size());
  GrammarMatcher matcher = *matcher_;
  uint32_t count = 0;
  while (count < guesses.size() && Follow(guesses[count], matcher)) ++count;
  return count;
}

std::string_view Sequence::Append(TokenId token) {
  KV_CHECK(!finished());
  Advance(token);
  if (indent_limit_.Cut(&text_, /*is_last=*/finished())) {
    finish_ = FinishReason::kLength;
    matched_stop_.reset();
  }
  return text_;
}

void Sequence::Advance(TokenId token) {
  known_.push_back(token);
  sampler_.NoteGenerated(token);
  text_.clear();
  if (matcher_.has_value() && !Follow(token, *matcher_)) {
    // No token continues the text, so Choose had nothing to choose from.
    Finish(FinishReason::kLength);
  } else if (EndsAnswer(token)) {
    Finish(FinishReason::kStop);
  } else if (const std::optional<size_t> stop = AddText(token)) {
    finish_ = FinishReason::kStop;  // Nothing is held back that would still be shown.
    matched_stop_ = static_cast<uint32_t>(*stop);
  } else if (matcher_.has_value() && !matcher_->can_continue()) {
    Finish(FinishReason::kStop);
  } else if (known_.size() - prompt_tokens_ >= options_.max_new_tokens) {
    Finish(FinishReason::kLength);
  }
}

std::optional<size_t> Sequence::AddText(TokenId token) {
  std::string_view text = detokenizer_.Append(token);
  // The text lacks most control tokens, but a stop string may spell one.
  const std::string_view spelling = tokenizer_->TokenBytes(token);
  const bool is_spelled = text.empty() && tokenizer_->IsControl(token) &&
                          !(thoughts_.has_value() && thoughts_->in_thoughts()) &&
                          stop_matcher_.Mentions(spelling);
  if (thoughts_.has_value()) {
    const bool was_thinking = thoughts_->in_thoughts();
    if (const size_t passed = thoughts_->Add(token); passed > 0) {
      // Counted from the end, because the text may begin with a character of an earlier token.
      const size_t rest = std::min(text.size(), spelling.size() - passed);
      text_.append(stop_matcher_.Flush()).append(undecided_).append(text, 0, text.size() - rest);
      undecided_.clear();
      text.remove_prefix(text.size() - rest);
    }
    for (size_t i = 0; was_thinking && !thoughts_->in_thoughts() && i < options_.stops.size();
         ++i) {
      if (thoughts_->IsClosingMarker(options_.stops[i])) return i;
    }
    text = undecided_.append(text);
    if (thoughts_->undecided() && !is_spelled) return std::nullopt;
  }
  // Most answers have no stop string. Skipping the matcher saves three misses of the CPU's cache.
  StopMatcher::Result result =
      options_.stops.empty() ? StopMatcher::Result{text, std::nullopt} : stop_matcher_.Feed(text);
  text_.append(result.emit);
  undecided_.clear();
  if (is_spelled) {
    result = stop_matcher_.Feed(spelling, /*hidden=*/true);
    text_.append(result.emit);
  }
  return result.matched;
}

std::string_view Sequence::Cancel() {
  text_.clear();
  if (!finished()) Finish(FinishReason::kCancelled);
  return text_;
}

void Sequence::Finish(FinishReason reason) {
  finish_ = reason;
  text_.append(stop_matcher_.Feed(undecided_).emit);
  // If the model itself stops inside a character, U+FFFD stands for the incomplete character. If a
  // limit or a client stopped it there, the incomplete character is left out.
  if (reason == FinishReason::kStop) {
    const StopMatcher::Result result = stop_matcher_.Feed(detokenizer_.Finish());
    text_.append(result.emit);
  }
  text_.append(stop_matcher_.Flush());
}

}  // namespace kvasir
