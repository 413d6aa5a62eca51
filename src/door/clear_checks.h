// What servers, parents and routers check before they clear. Thread: any.
#ifndef KVASIR_DOOR_CLEAR_CHECKS_H_
#define KVASIR_DOOR_CLEAR_CHECKS_H_

#include <cstdint>
#include <optional>
#include <string>

#include "base/json.h"
#include "door/api_keys.h"
#include "protocol/error.h"

namespace kvasir {

// 400 if `model` names an adapter or a named prompt among the entries of GET /v1/models. Their KV lies
// among that of the base, and cannot be erased alone.
std::optional<ApiError> RefuseClearOfPart(const Json& entries, const std::string& model);

ApiError OnlyForAdmins();

// Turns `number` from that of the request's key into that of the key called `name`. 403 unless the
// sender is an admin, 404 if no key has the name, and 400 if several have.
std::optional<ApiError> FindClearedKey(const ApiKeys& keys, const HttpRequest& request,
                                       const std::string& name, uint32_t* number);

}  // namespace kvasir

#endif  // KVASIR_DOOR_CLEAR_CHECKS_H_
