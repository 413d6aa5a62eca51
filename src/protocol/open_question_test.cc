#include "protocol/open_question.h"

#include <gtest/gtest.h>

#include <string>
#include <string_view>

#include "text/jinja/json.h"

namespace kvasir {
namespace {

// The number of the refused message, or "" if there is none. A letter spells each message:
//   u user   F with an unreadable file   a answer   c call   r result   R with such a file
//   H a user's message with a result and such a file   s system   e, E an empty answer and question
std::string RefusedIn(std::string_view letters) {
  OpenQuestion question;
  for (size_t i = 0; i < letters.size(); ++i) {
    const char letter = letters[i];
    const char* message = R"({"role": "user", "content": "x"})";
    if (letter == 'a') message = R"({"role": "assistant", "content": "x"})";
    if (letter == 'c') message = R"({"type": "function_call"})";
    if (letter == 'r') message = R"({"type": "function_call_output"})";
    if (letter == 'R') message = R"({"role": "tool", "content": "x"})";
    if (letter == 'H') message = R"({"role": "user", "content": [{"type": "tool_result"}]})";
    if (letter == 's') message = R"({"role": "system", "content": "x"})";
    if (letter == 'e') message = R"({"role": "assistant", "content": ""})";
    if (letter == 'E') message = R"({"role": "user", "content": ""})";
    question.BeginMessage(jinja::ParseJson(message).value());
    if (letter == 'F' || letter == 'R' || letter == 'H')
      question.AddUnreadable(std::to_string(i), "A file", "it is no text");
  }
  return question.CheckReadable().value_or(ApiError()).param.value_or("");
}

TEST(OpenQuestion, TheNewestMessageOfTheUserIsRefused) {
  EXPECT_EQ(RefusedIn("F"), "0");
  EXPECT_EQ(RefusedIn("FaF"), "2");
  EXPECT_EQ(RefusedIn("ucraF"), "4");
  EXPECT_EQ(RefusedIn("ucruF"), "4");
  for (const char* letters : {"Fs", "Fe", "FE", "Fa"})
    EXPECT_EQ(RefusedIn(letters), "0") << letters;
}

TEST(OpenQuestion, NeitherARefusedMessageNorAResultEndsAChat) {
  for (const char* letters :
       {"Fu", "Feu", "Fcra", "Fau", "Fcr", "ucR", "ucH", "ucrF", "ucrsF", "uccrrFF"}) {
    EXPECT_EQ(RefusedIn(letters), "") << letters;
  }
}

}  // namespace
}  // namespace kvasir
