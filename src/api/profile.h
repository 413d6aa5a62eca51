// The profile of a served model (wire/profile.h).
#ifndef KVASIR_API_PROFILE_H_
#define KVASIR_API_PROFILE_H_

#include "wire/profile.h"

namespace kvasir {

struct ServedModel;

ServerProfile ProfileOf(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_PROFILE_H_
