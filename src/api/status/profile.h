// The profile of a served model (wire/profile.h).
#ifndef KVASIR_API_STATUS_PROFILE_H_
#define KVASIR_API_STATUS_PROFILE_H_

#include <string>

#include "wire/profile.h"

namespace kvasir {

struct ServedModel;

// A digest of the weights and of all settings that can change an answer, except the context's size.
std::string AnswersTag(const ServedModel& model);

ServerProfile ProfileOf(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_STATUS_PROFILE_H_
