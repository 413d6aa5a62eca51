// The grammar of a whole chat answer whose tool calls must be valid: thoughts, if the model marks
// them, then text, JSON or calls in the form of the model's family (answer_format.h).
// Thread: pure function.
#ifndef KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_
#define KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_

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
  AnswerFormat format;
  std::string_view prompt_end;  // As for AnswerParser.
  // Names and the schemas of their arguments, which must allow nothing but objects. Empty: no calls.
  std::vector<std::pair<std::string, jinja::Value>> tools;
  bool must_call = false;
  bool parallel = true;                 // Several calls in one answer, if the family knows that.
  std::optional<jinja::Value> content;  // The schema of an answer without calls; nullopt: any text.
  StopCheck stop = {};
};

// InvalidArgument as Grammar::FromSchema, beginning with the name of the tool. `cache` may be nullptr.
StatusOr<Grammar::Shared> MakeCallGrammar(const CallGrammarOptions& options, GrammarCache* cache);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_CALL_GRAMMAR_H_
