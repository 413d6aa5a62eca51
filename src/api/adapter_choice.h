// Which adapter a request asks for, and where it begins in the request's prompts. Thread: any.
#ifndef KVASIR_API_ADAPTER_CHOICE_H_
#define KVASIR_API_ADAPTER_CHOICE_H_

#include <optional>
#include <span>
#include <string>

#include "api/call.h"
#include "protocol/generation.h"
#include "protocol/lora_field.h"
#include "request/adapter.h"

namespace kvasir {

// From the fields "model" and "lora". 400 if an id is unknown, or if the two disagree.
std::optional<ApiError> ChooseAdapter(const ApiCall& call, const std::string& model,
                                      std::span<const LoraScale> lora, AdapterChoice* out);

// Gives the prompts the generation's adapter. Counts those that do not invoke it, and logs the first.
// REQUIRES: the prompts do not change any more.
void ApplyAdapter(const ApiCall& call, Generation* generation);

}  // namespace kvasir

#endif  // KVASIR_API_ADAPTER_CHOICE_H_
