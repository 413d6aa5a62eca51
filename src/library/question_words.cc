#include "library/question_words.h"

#include <fmt/format.h>

#include <vector>

#include "library/search_words.h"

namespace kvasir {
namespace {

constexpr size_t kMaxQuestionWords = 128;

// Questions abound in these, but a small library may have them in only a few passages.
constexpr std::string_view kFillerWords =
    " a about an and any are as at be been but by can could did do does for from had has have "
    "how i if in is it its me my of on or our please s should so tell than that the their them "
    "there these they this those to was we were what when where which who whom whose why will "
    "with would you your ";
constexpr std::string_view kGeneralWords =
    " after afternoon again all also am another answer anything before better brief briefly "
    "bullet bye clarify continue d detail details didn doesn don elaborate else evening exactly "
    "example examples explain few fine first further get give go good got great happen happened "
    "he hello help her here hey hi him his important just know last less like list ll long "
    "longer m main make many may mean means might more morning most much must need next no not "
    "now ok okay one only other others part point points question re really repeat right said "
    "say second see sentence sentences she short shorter show simple simpler simply some "
    "something sorry summarise summarize summary sure t terms thank thanks then thing things "
    "think today too understand up us ve very want way well words yes ";
constexpr std::string_view kWordsThatReferBack = " it that them these they this those ";

bool IsAmong(const std::string& word, std::string_view list) {
  return list.find(fmt::format(" {} ", word)) != std::string_view::npos;
}

}  // namespace

QuestionWords::QuestionWords(std::string_view question) {
  std::vector<std::string> words = SearchWords(question);
  // In a long message, the question stands before or after the pasted text.
  if (words.size() > kMaxQuestionWords)
    words.erase(words.begin() + kMaxQuestionWords / 2, words.end() - kMaxQuestionWords / 2);
  for (const std::string& word : words) {
    refers_back |= IsAmong(word, kWordsThatReferBack);
    if (!IsAmong(word, kFillerWords))
      (IsAmong(word, kGeneralWords) ? general : specific).insert(word);
  }
}

}  // namespace kvasir
