// The flaws of an answer that has status 200, and so counts as a success. Thread: pure functions.
#ifndef KVASIR_BATCH_ANSWER_FLAWS_H_
#define KVASIR_BATCH_ANSWER_FLAWS_H_

#include <string_view>

namespace kvasir {

struct AnswerFlaws {
  // Finds the first two in a chat completion, a completion or a response. Other bodies have none.
  static AnswerFlaws In(std::string_view body);

  bool is_cut = false;       // A choice has reached the token limit.
  bool is_empty = false;     // A choice has neither text nor a tool call.
  bool lacks_input = false;  // The model did not get a part of the request.
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_ANSWER_FLAWS_H_
