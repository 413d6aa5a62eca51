// What decides between the two templates of a model from Ollama: the Go template of its Modelfile,
// and the vendor's Jinja template in its file.
//
// Most Go templates only repeat the vendor's format. The Jinja template then stays, so that the model
// shares tokens and KV with its other copies.
// Thread: pure functions.
#ifndef KVASIR_TEXT_CHAT_TEMPLATE_CHOICE_H_
#define KVASIR_TEXT_CHAT_TEMPLATE_CHOICE_H_

#include <string_view>

#include "base/status.h"
#include "text/chat/chat_template.h"
#include "text/go_template/parser.h"

namespace kvasir {

// Whether, for one question, `given` only passes it on, or writes fixed text that `vendors` lacks.
// BOS, white space and default system texts do not count. Fails if `given` cannot render a question.
StatusOr<bool> IsUsersOwn(const go::Template& given, const ChatTemplate& vendors,
                          std::string_view bos_token);

// Whether the template renders a plain chat, but its prompt does not depend on the user's message.
bool IgnoresUser(const ChatTemplate& parsed);

inline constexpr std::string_view kIgnoresUser =
    "the chat template leaves out the user's message; give --chat-template a Jinja file that "
    "writes the variable `messages`";

// kInvalidArgument if the template ignores the user, and is no reranker's template either.
Status CheckShowsQuestion(const ChatTemplate& parsed);

// Whether the source of a template has this role in quotes.
bool NamesRole(std::string_view source, std::string_view role);

// Whether the template names the first word of the role of `message`, since Granite's roles
// for documents are "document ID". If that word may be there for another reason, the message must also
// change the prompt.
bool KnowsRole(const ChatTemplate& parsed, const jinja::Value& message);

// `messages` with the list `examples` behind its leading system messages, where truncation drops them
// first. With `shown_first`, a Go template gets them before those all the same.
jinja::Value WithExamples(const jinja::Value& messages, const jinja::Value& examples,
                          bool shown_first = false);

}  // namespace kvasir

#endif  // KVASIR_TEXT_CHAT_TEMPLATE_CHOICE_H_
