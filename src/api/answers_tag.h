// The tag by which routers and batch jobs tell whether two servers answer alike. Thread: any.
#ifndef KVASIR_API_ANSWERS_TAG_H_
#define KVASIR_API_ANSWERS_TAG_H_

#include <cstddef>
#include <string>

namespace kvasir {

struct ServedModel;

inline constexpr size_t kProfileDigits = 16;

// A digest of the weights and of all settings that can change an answer, except the context's size.
// Results of batch jobs record it, so it must stay the same in all releases.
std::string AnswersTag(const ServedModel& model);

}  // namespace kvasir

#endif  // KVASIR_API_ANSWERS_TAG_H_
