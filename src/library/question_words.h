// QuestionWords: the words of a question that can find a document. Thread: a value.
#ifndef KVASIR_LIBRARY_QUESTION_WORDS_H_
#define KVASIR_LIBRARY_QUESTION_WORDS_H_

#include <set>
#include <string>
#include <string_view>

namespace kvasir {

struct QuestionWords {
  // Of a long message, only the beginning and the end count. Each word of `file_names` counts once
  // less, because a file's name says nothing about the place in it.
  explicit QuestionWords(std::string_view question, std::string_view file_names = {});

  // As "Good morning" and "Tell me more" are.
  bool is_vague() const { return specific.empty(); }

  // Both are as from SearchWords, and lack words such as "what" and "the".
  std::set<std::string> specific;
  std::set<std::string>
      general;  // English words that suit a chat about any subject. A greeting has none.
  bool refers_back = false;  // It has a word such as "it" or "that".
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_QUESTION_WORDS_H_
