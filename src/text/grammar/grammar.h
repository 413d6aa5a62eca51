// Grammar: the set of texts allowed as an answer. A GrammarMatcher follows one answer through it
// and says which tokens may come next.
//
// JSON Schemas, GBNF, regular expressions and lists of choices are all compiled to one pushdown
// automaton over bytes (program.h). The matcher walks it together with the tree of the
// vocabulary's tokens, so a token may begin in one rule and end in another, and any vocabulary
// works. From every state that a matcher reaches the text can be finished. Only the limits of
// states.h, or a vocabulary without tokens for some bytes, can end it earlier.
//
// Thread: a Grammar may be made and destroyed on any thread. Its matchers share what they learned
//         about it, so all of them must be used by one thread at a time (the engine's).
#ifndef KVASIR_TEXT_GRAMMAR_GRAMMAR_H_
#define KVASIR_TEXT_GRAMMAR_GRAMMAR_H_

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/status.h"
#include "base/stop_check.h"
#include "text/grammar/program.h"
#include "text/jinja/value.h"
#include "text/tokenizer/token_trie.h"

namespace kvasir {

class GrammarStates;

// What a grammar other than that of a JSON Schema was made from, so that it can become a part of
// a larger one.
struct GrammarSource {
  enum class Kind : uint8_t { kRegex, kChoices, kGbnf };
  Kind kind;
  std::vector<std::string> texts;  // Only choices have several.
  std::string first_blanks = {};   // The white space that an allowed text may begin with.

  StatusOr<GrammarBuilder::Piece> AddTo(GrammarBuilder& builder) const;
};

class Grammar {
 public:
  using Shared = std::shared_ptr<const Grammar>;
  static constexpr size_t kMaxSourceBytes = size_t{1} << 20;  // Limits GBNF texts and expressions.
  // Limits the work for one grammar (text/work_budget.h). The functions below return
  // ResourceExhausted beyond it, and Cancelled once `stop` returns true.
  static constexpr uint64_t kMaxSteps = 20'000'000;

  // The JSON texts that a JSON Schema allows; docs/api/TOOLS.md has the keywords.
  // InvalidArgument names the keyword that cannot be guaranteed, and its path.
  static StatusOr<Shared> FromSchema(const jinja::Value& schema, const StopCheck& stop = {});
  // Any JSON object.
  static Shared AnyObject();
  // Texts that the whole expression matches.
  static StatusOr<Shared> FromRegex(std::string_view pattern, const StopCheck& stop = {});
  static StatusOr<Shared> FromChoices(const std::vector<std::string>& choices,
                                      const StopCheck& stop = {});
  // llama.cpp's notation, beginning at the rule "root".
  static StatusOr<Shared> FromGbnf(std::string_view text, const StopCheck& stop = {});

  Grammar(GrammarProgram program, uint64_t step_count);
  Grammar(std::shared_ptr<const GrammarProgram> program, uint64_t step_count);
  ~Grammar();

  // The texts that may follow `begun`. nullptr if no allowed text begins with it, or once `stop`
  // returns true. May be called on any thread. REQUIRES: this is no result of After.
  Shared After(std::string_view begun, const StopCheck& stop = {}) const;

  // nullptr unless FromRegex, FromChoices or FromGbnf made it.
  const GrammarSource* source() const { return source_.has_value() ? &*source_ : nullptr; }

  uint64_t step_count() const { return step_count_; }  // The work that compiling it took.
  size_t bytes() const;  // The program, without what matchers have learned.

 private:
  friend class GrammarMatcher;
  static StatusOr<Shared> FromSource(GrammarSource source, const StopCheck& stop);
  std::shared_ptr<GrammarStates> StatesFor(const TokenTrie* trie) const;

  const std::shared_ptr<const GrammarProgram> program_;
  const uint64_t step_count_;
  std::optional<GrammarSource> source_;
  std::unique_ptr<GrammarStates> begun_;  // Set by After: matchers start in one of these states.
  uint32_t begun_state_ = 0;
  mutable std::shared_ptr<GrammarStates> states_;  // What the matchers have learned.
};

// Copies are cheap and independent.
class GrammarMatcher {
 public:
  // `trie` must outlive it; nullptr if Allow is never called.
  GrammarMatcher(Grammar::Shared grammar, const TokenTrie* trie);

  // Follows `bytes` as far as they are allowed; returns how many are. If it is not all, the matcher
  // must not be used any more.
  size_t Accept(std::string_view bytes);

  bool can_end() const;       // The text may end here.
  bool can_continue() const;  // More bytes may come.
  // Whether a limit of states.h has left out texts that the grammar allows.
  bool limited() const;

  // Sets the bits of the tokens that may come next; the others become 0. Tokens that end
  // generation are not among them. REQUIRES: mask.size() == trie->mask_words().
  void Allow(std::span<uint64_t> mask);
  // The token that comes next, if Allow leaves only one and the text may not end here.
  std::optional<uint32_t> OnlyToken();

 private:
  friend class Grammar;
  void Refresh();

  Grammar::Shared grammar_;
  std::shared_ptr<GrammarStates> states_;
  const TokenTrie* trie_;
  uint32_t state_;
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_GRAMMAR_H_
