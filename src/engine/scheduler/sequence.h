// Sequence: the state of one request: its known tokens, their conversion to text, and whether it
// has finished. Pure bookkeeping: KvCache has the KV, and the scheduler plans the steps.
//
// A sequence has `known` tokens (the prompt, then one more per sampled token), and its KV cache has
// `computed` ones; each step moves computed towards known. There is no prefill phase and no decode
// phase: NextChunk says what is missing, and only the chunk that ends at the last known token asks
// for logits.
//
// Text: tokens pass the incremental detokenizer and the stop matcher. So the text has only whole
// characters, and none that may still belong to a stop string. The token that ends generation and
// those that complete a stop string are among generated(), not in the text.
// Thread: one at a time, also among sequences with the same grammar.
// After Create nothing allocates, except for text longer than any before.
#ifndef KVASIR_ENGINE_SCHEDULER_SEQUENCE_H_
#define KVASIR_ENGINE_SCHEDULER_SEQUENCE_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/status.h"
#include "engine/sampling/sampler.h"
#include "request/sequence_options.h"
#include "text/chat/thought_tracker.h"
#include "text/grammar/grammar.h"
#include "text/indent_limit.h"
#include "text/stop_matcher.h"
#include "text/tokenizer/detokenizer.h"
#include "text/tokenizer/tokenizer.h"

namespace kvasir {

class Sequence {
 public:
  // kInvalidArgument: an empty prompt, one that leaves no room in `context_tokens` for a token that
  // is wanted, an id outside the vocabulary, bad sampling options or stop strings.
  // `tokenizer` must outlive it; `vocab_size` is the length of a row of logits.
  static StatusOr<std::unique_ptr<Sequence>> Create(const Tokenizer& tokenizer, uint32_t vocab_size,
                                                    uint32_t context_tokens,
                                                    std::vector<TokenId> prompt,
                                                    SequenceOptions options);

  // What the next step computes when `computed` tokens are in the cache: at most `max_tokens` of
  // the rest. REQUIRES: computed < known().size(), not finished, max_tokens > 0.
  struct Chunk {
    std::span<const TokenId> tokens;
    uint32_t start = 0;
    bool ends_known = false;  // Its last row's logits choose the next token.
  };
  Chunk NextChunk(uint32_t computed, uint32_t max_tokens) const;

  // Chooses the token that follows the known ones and `ahead`, from the logits at that place.
  // Appends nothing. The result is as if `ahead` had been appended first, unless one of its tokens
  // ends the sequence.
  TokenId Choose(const LogitsRow& logits, SamplerScratch& scratch,
                 std::span<const TokenId> ahead = {}) const;

  // The two halves of Choose, where ChooseLargest has no answer. Allow gives `mask` a bit for each
  // token that the grammar allows after `ahead`; without a grammar it empties it. ChooseAmong does
  // not touch the grammar, so it may run while another thread works on a sequence with the same one.
  void Allow(std::span<const TokenId> ahead, std::vector<uint64_t>* mask) const;
  TokenId ChooseAmong(std::span<const uint64_t> mask, const LogitsRow& logits,
                      SamplerScratch& scratch, std::span<const TokenId> ahead) const;
  // The same token, or nullopt if it needs the whole row.
  std::optional<TokenId> ChooseAmong(std::span<const uint64_t> mask, const BestLogits& best,
                                     SamplerScratch& scratch, std::span<const TokenId> ahead) const;
  const Grammar* grammar() const { return options_.grammar.get(); }  // Null: any text.

  // The best logits that usually decide the next token. A grammar may forbid many of them.
  BestWish best_wish() const {
    BestWish wish = sampler_.best_wish();
    if (matcher_.has_value() && wish.count > 0) wish.count = kMaxBestLogits;
    return wish;
  }

  // Whether ChooseLargest may know the token.
  bool chooses_largest() const { return sampler_.takes_largest(); }
  // Returns the same token as Choose if the budget of thoughts dictates it, or if the largest logit
  // alone decides the choice and its token is allowed; otherwise nullopt.
  // Needs no mask of the grammar.
  std::optional<TokenId> ChooseLargest(TokenId largest, std::span<const TokenId> ahead = {}) const;

  // The next token if the grammar or the budget of thoughts leaves only one: Choose returns it for
  // any logits. REQUIRES: not finished.
  std::optional<TokenId> ForcedToken();

  bool greedy() const { return options_.sampling.greedy(); }
  bool EndsAnswer(TokenId token) const;

  // How many of the guesses for the next tokens the grammar allows, counted from the first.
  uint32_t CountAllowed(std::span<const TokenId> guesses) const;

  // Appends a token; returns the text that may be shown now, valid until the next call. May finish
  // the sequence. REQUIRES: not finished.
  std::string_view Append(TokenId token);

  // Ends a sequence whose prompt has been read. REQUIRES: max_new_tokens is 0.
  void EndUnanswered() { Finish(FinishReason::kLength); }

  // Ends it early; returns the text that was held back.
  std::string_view Cancel();

  bool finished() const { return finish_ != FinishReason::kNone; }
  FinishReason finish_reason() const { return finish_; }
  // Which of the options' stop strings ended the text; nullopt: none did.
  std::optional<uint32_t> matched_stop() const { return matched_stop_; }
  std::span<const TokenId> known() const { return known_; }
  uint32_t prompt_tokens() const { return prompt_tokens_; }
  // The maximum length of known(), and how many more tokens fit.
  uint32_t max_tokens() const { return prompt_tokens_ + options_.max_new_tokens; }
  uint32_t room() const { return max_tokens() - static_cast<uint32_t>(known_.size()); }
  std::span<const TokenId> generated() const {
    return std::span<const TokenId>(known_).subspan(prompt_tokens_);
  }

 private:
  Sequence(const Tokenizer& tokenizer, uint32_t vocab_size, uint32_t context_tokens,
           std::vector<TokenId> prompt, SequenceOptions options, StopMatcher stop_matcher);
  void Advance(TokenId token);  // Append, without the limit on indentation.
  void Finish(FinishReason reason);
  bool MayEndAfter(std::span<const TokenId> ahead) const {
    return known_.size() + ahead.size() - prompt_tokens_ >= options_.min_new_tokens;
  }
  // Whether the model's makers or min_new_tokens forbid `token` after `ahead`.
  std::optional<TokenId> OnlyAllowed(std::span<const uint64_t> mask,
                                     std::span<const TokenId> ahead) const;
  bool IsBarred(TokenId token, std::span<const TokenId> ahead) const;
  // The ends before min_new_tokens, and the opener of thoughts once their budget has closed them.
  std::span<const TokenId> Banned(std::span<const TokenId> ahead) const;
  // Advances `matcher` by `token`. Returns whether the grammar allows the token there.
  bool Follow(TokenId token, GrammarMatcher& matcher) const;
  bool MayFollow(TokenId token, GrammarMatcher matcher) const;
  // The token that closes the thoughts after `ahead`, if their budget is spent and it is allowed.
  std::optional<TokenId> Dictated(std::span<const TokenId> ahead) const;
  // Adds what may be shown of `token` to text_. Returns the stop string that it completes.
  std::optional<size_t> AddText(TokenId token);

  const Tokenizer* tokenizer_;
  SequenceOptions options_;
  std::vector<TokenId> known_;  // Prompt, then generated.
  uint32_t prompt_tokens_;
  // End tokens and stop tokens; only with min_new_tokens or a grammar.
  std::vector<TokenId> ends_;
  std::vector<TokenId> banned_;  // ends_, and then perhaps the opener of thoughts.
  Sampler sampler_;
  Detokenizer detokenizer_;
  StopMatcher stop_matcher_;
  IndentLimit indent_limit_{options_.min_indent};
  std::optional<GrammarMatcher> matcher_;  // Behind the last generated token.
  FinishReason finish_ = FinishReason::kNone;
  std::optional<uint32_t> matched_stop_;
  std::optional<ThoughtTracker> thoughts_;  // Behind the last generated token.
  std::string undecided_;                   // Text that may be a marker, or a part of the answer.
  std::string text_;                        // What the last Append or Cancel returned.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_SCHEDULER_SEQUENCE_H_
