#include "library/question_words.h"

#include <fmt/format.h>

#include <algorithm>
#include <vector>

#include "library/search_words.h"

namespace kvasir {
namespace {

// Questions abound in these, but a small library may have them in only a few passages.
constexpr std::string_view kFillerWords =
    " a about an and any are as at be been but by can could did do does for from had has have "
    "how i if in is it its me my of on or our please s should so tell than that the their them "
    "there these they this those to was we were what when where which who whom whose why will "
    "with would you your ";
constexpr std::string_view kGeneralWords =
    " after afternoon again all also am another answer anything before better brief briefly "
    "bullet bye clarify continue d detail details didn doesn doing don elaborate else evening "
    "exactly "
    "example examples explain few fine first further get give go going good got great happen "
    "happened "
    "he hello help her here hey hi him his important just know last less like list ll long "
    "longer m main make many may mean means might more morning most much must need next no not "
    "now ok okay one only other others part point points question re really repeat right said "
    "say second see sentence sentences she short shorter show simple simpler simply some "
    "something sorry summarise summarize summary sure t terms thank thanks then thing things "
    "think today too understand up us ve very want way well words yes ";
constexpr std::string_view kGreetingWords =
    " afternoon bye doing evening going good hello hey hi morning ok okay thank thanks today ";
constexpr std::string_view kWordsThatReferBack = " it that them these they this those ";

bool IsAmong(const std::string& word, std::string_view list) {
  return list.find(fmt::format(" {} ", word)) != std::string_view::npos;
}

// In a long message, the question stands before or after the pasted text.
std::vector<std::string> OuterWordsOf(std::string_view question) {
  constexpr size_t kEndBytes = 8192, kEndWords = 64;
  std::vector<std::string> words =
      question.size() <= 2 * kEndBytes
          ? SearchWords(question)
          : SearchWords(fmt::format("{} {}", question.substr(0, kEndBytes),
                                    question.substr(question.size() - kEndBytes)));
  if (words.size() > 2 * kEndWords) words.erase(words.begin() + kEndWords, words.end() - kEndWords);
  return words;
}

}  // namespace

QuestionWords::QuestionWords(std::string_view question, std::string_view file_names) {
  std::vector<std::string> words = OuterWordsOf(question);
  for (const std::string& word : SearchWords(file_names)) {
    if (const auto found = std::ranges::find(words, word); found != words.end()) words.erase(found);
  }
  for (const std::string& word : words) {
    refers_back |= IsAmong(word, kWordsThatReferBack);
    if (!IsAmong(word, kFillerWords))
      (IsAmong(word, kGeneralWords) ? general : specific).insert(word);
  }
  const auto greets = [](const std::string& word) { return IsAmong(word, kGreetingWords); };
  if (specific.empty() && std::ranges::all_of(general, greets)) general.clear();
}

}  // namespace kvasir
