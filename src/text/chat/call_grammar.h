// The grammar of a whole chat answer whose tool calls must be valid: thoughts, if the model marks
// them, then text, JSON or calls in the model's own form (answer_format.h).
// Thread: pure function.
#ifndef KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_
#define KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_

#include <cstddef>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "text/chat/answer_format.h"
#include "text/grammar/grammar_cache.h"
#include "text/jinja/value.h"

namespace kvasir {

struct CallGrammarOptions {
  struct Tool {
    std::string name;
    jinja::Value parameters;  // The schema of its arguments, which must allow nothing but objects.
    bool strict = true;       // Otherwise keywords that cannot be guaranteed are left unenforced.
  };
  AnswerFormat format;
  std::string_view prompt_end;  // As for AnswerParser.
  std::vector<Tool> tools;      // Those that may be called. Empty: no calls.
  // Tools that the model sees, but must not call. If there are any, no other call can begin.
  std::vector<std::string> withheld;
  bool must_call = false;
  bool parallel = true;                 // Several calls in one answer, if the form has that.
  std::optional<jinja::Value> content;  // The schema of an answer without calls; nullopt: any text.
  // In place of `content` and calls: the answer's text, as a grammar that has a source.
  Grammar::Shared fixed = nullptr;
  StopCheck stop = {};
};

// InvalidArgument as Grammar::FromSchema, beginning with the name of the tool. `cache` may be nullptr.
// If the grammar is compiled, the keywords that it leaves unenforced are added to `unenforced_count`.
StatusOr<Grammar::Shared> MakeCallGrammar(const CallGrammarOptions& options, GrammarCache* cache,
                                          size_t* unenforced_count = nullptr);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_
