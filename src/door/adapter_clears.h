// A clear covers a base with all its adapters, so it must not name only an adapter. Thread: any.
#ifndef KVASIR_DOOR_ADAPTER_CLEARS_H_
#define KVASIR_DOOR_ADAPTER_CLEARS_H_

#include <optional>
#include <string>

#include "base/json.h"
#include "protocol/error.h"

namespace kvasir {

// An error if `model` names an adapter among `entries`, which are those of /v1/models.
std::optional<ApiError> RefuseClearOfAdapter(const Json& entries, const std::string& model);

}  // namespace kvasir

#endif  // KVASIR_DOOR_ADAPTER_CLEARS_H_
