// Which adapter a request asks for, and where it begins in the request's prompts. Thread: any.
#ifndef KVASIR_API_ADAPTER_CHOICE_H_
#define KVASIR_API_ADAPTER_CHOICE_H_

#include <optional>
#include <span>
#include <string_view>

#include "api/call.h"
#include "protocol/generation.h"
#include "request/adapter.h"

namespace kvasir {

// Sets call->adapter from the fields "model" and "lora", and call->model to the adapter's view. This comes
// before the request is read, since that needs the template. 400 if an id is unknown, if the two disagree,
// or if another server's field asks for another adapter. 500 if the adapter could not be loaded.
// REQUIRES: a model. Cost: scans the body once.
std::optional<ApiError> ChooseAdapter(ApiCall* call);

// 400, about `field`, if truncating a prompt with these invocations to `cut` has removed the last one.
std::optional<ApiError> CheckInvocationKept(const ApiCall& call, const Invocations& whole,
                                            std::span<const TokenId> cut, std::string_view field);
// The same for one text of the prompt, which is tokenized only for an activated adapter.
std::optional<ApiError> CheckInvocationKept(const ApiCall& call, std::string_view whole,
                                            bool parse_special, std::span<const TokenId> cut,
                                            std::string_view field);

// Gives the prompts the generation's adapter. Counts those that do not invoke it, and logs the first.
// REQUIRES: the prompts do not change any more.
void ApplyAdapter(const ApiCall& call, Generation* generation);

}  // namespace kvasir

#endif  // KVASIR_API_ADAPTER_CHOICE_H_
