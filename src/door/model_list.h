// The list of models, in the form that the client expects. OpenAI's and Anthropic's APIs have it at
// the same path. Thread: pure functions.
#ifndef KVASIR_DOOR_MODEL_LIST_H_
#define KVASIR_DOOR_MODEL_LIST_H_

#include <string>
#include <string_view>

#include "base/json.h"
#include "http/parser.h"

namespace kvasir {

// The member of an entry with server/model_card.h's object. Only routers are shown it.
inline constexpr const char* kCardMember = "kvasir_card";

// Whether the request comes from a client of Anthropic's API, which always names its version.
bool IsOfAnthropicClient(const HttpRequest& request);

// If a router asks for the list, adds the header that says that this process has named prompts.
void TellRouterFeatures(const HttpRequest& request, bool has_prompts, HttpHeaders* reply);

// The entry that `name` means in any of its spellings (wire/profile.h), or nullptr.
const Json* FindModelEntry(const Json& entries, std::string_view name);

// An entry has OpenAI's form, with an "id". Clients of Anthropic's API get its fields too.
std::string FormatModel(const HttpRequest& request, const Json& entry);
std::string FormatModelList(const HttpRequest& request, const Json& entries,
                            const Json* profile = nullptr);

}  // namespace kvasir

#endif  // KVASIR_DOOR_MODEL_LIST_H_
