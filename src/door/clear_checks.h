// What servers, parents and routers check before they clear. Thread: any.
#ifndef KVASIR_DOOR_CLEAR_CHECKS_H_
#define KVASIR_DOOR_CLEAR_CHECKS_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/json.h"
#include "door/api_keys.h"
#include "door/named_prompts.h"
#include "protocol/cache/kv_schema.h"
#include "protocol/error.h"

namespace kvasir {

// For a clear of a key's own data: fails if `model` names an adapter or a named prompt among the entries
// of GET /v1/models. An adapter's KV lies among that of the base, and cannot be erased alone.
std::optional<ApiError> RefuseClearOfPart(const Json& entries, const std::string& model);

// Whether the sender may erase a named prompt's KV: an admin, a router that has checked that, or anyone
// if there are no keys.
bool MayClearPrompts(const ApiKeys& keys, uint32_t number, const HttpRequest& request);
// For a clear whose `model` is the prompt or lies in it. Only the whole prompt can be cleared.
std::optional<ApiError> CheckClearOfPrompt(const std::string& prompt, const NamedPrompts& prompts,
                                           const KvClearRequest& clear, bool may_clear);
// Whether a router or a parent has asked that the clear's `model` be taken only for a named prompt.
bool IsForPromptOnly(const HttpRequest& request);

ApiError OnlyForAdmins();
ApiError OnlyAdminsClearPrompts(const std::string& prompt);

// Turns `number` from that of the request's key into that of the key called `name`. 403 unless the
// sender is an admin, 404 if no key has the name, and 400 if several have.
std::optional<ApiError> FindClearedKey(const ApiKeys& keys, const HttpRequest& request,
                                       const std::string& name, uint32_t* number);

}  // namespace kvasir

#endif  // KVASIR_DOOR_CLEAR_CHECKS_H_
