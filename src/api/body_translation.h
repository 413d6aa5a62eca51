// What the translations of other protocols into chat requests (docs/HTTP_API.md) have in common.
//
// Each protocol has a function that turns the body of its requests into the body of a chat request.
// ParseChatRequest (openai_schema.h) checks and reads that one, so every surface has the same
// fields, limits and defaults. Thread: pure functions.
#ifndef KVASIR_API_BODY_TRANSLATION_H_
#define KVASIR_API_BODY_TRANSLATION_H_

#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "api/error.h"
#include "text/jinja/value.h"

namespace kvasir {

// A JSON object that grows member by member.
class BodyBuilder {
 public:
  void Set(std::string_view name, jinja::Value value);
  void Set(std::string_view name, std::string_view text);
  bool Has(std::string_view name) const { return dict_->Find(name) != nullptr; }
  // Copies the listed members that `body` has. Each pair is {name in `body`, new name}.
  void Copy(const jinja::Value& body,
            std::initializer_list<std::pair<const char*, const char*>> names);
  // REQUIRES: called at most once, last.
  jinja::Value Take() { return jinja::Value::Dict(std::move(dict_)); }

 private:
  std::shared_ptr<jinja::DictObject> dict_ = std::make_shared<jinja::DictObject>();
};

// Fields of Kvasir and vLLM that every surface takes under the same name.
void CopySharedFields(const jinja::Value& body, BodyBuilder* out);

// The JSON object of a request body.
std::optional<ApiError> ParseBody(std::string_view text, jinja::Value* out);

// The member `name` if it is a string, otherwise "".
std::string_view StringMember(const jinja::Value& object, std::string_view name);

// The JSON text of a value that came from a request.
std::string JsonText(const jinja::Value& value);

// The parts of a chat message: a string, or an array of parts whose type is one of `text_types`.
// All parts get the type "text".
std::optional<ApiError> TranslateParts(const std::string& path, const jinja::Value* content,
                                       std::initializer_list<std::string_view> text_types,
                                       jinja::Value* out);

// Agents send several messages of the user in a row, and instructions anywhere. Many chat templates
// refuse that. So neighbouring messages of the user become one, as do instructions at the beginning,
// and later instructions become words of the user. The beginning of a conversation stays the same
// when it goes on, so that its KV is found again.
jinja::ValueList UniteMessages(jinja::ValueList messages);

// Converts an error about a translated chat request: it then names the fields as the original
// request to `route` does.
ApiError InTermsOf(std::string_view route, ApiError error);

// A tool as chat requests have them; `schema` is the member of `tool` with the parameters.
jinja::Value ChatTool(const jinja::Value& tool, std::string_view schema);
// The call of a tool in a message of the assistant. `arguments`: an object, or its text.
jinja::Value ChatToolCall(std::string_view id, std::string_view name, jinja::Value arguments);
// A tool_choice that names a tool.
jinja::Value ChosenTool(std::string_view name);

}  // namespace kvasir

#endif  // KVASIR_API_BODY_TRANSLATION_H_
