// WordWrap: breaks streamed text into lines at blanks, where a terminal would break it inside words.
//
// It holds back the word that is being written. Wide characters may be broken anywhere, because their
// languages have no blanks. Thread: one.
#ifndef KVASIR_APP_CLI_WORD_WRAP_H_
#define KVASIR_APP_CLI_WORD_WRAP_H_

#include <string>
#include <string_view>

namespace kvasir {

class WordWrap {
 public:
  // For the width of the terminal at `descriptor`. If it is none, the text stays as it is.
  explicit WordWrap(int descriptor);

  // What can be shown now. REQUIRES: `text` is whole characters of UTF-8.
  std::string Add(std::string_view text);
  // What was held back.
  std::string Flush();

 private:
  int width_ = 0;
  int column_ = 0;
  std::string word_;  // With the blanks before it.
  int blank_columns_ = 0;
  int word_columns_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_WORD_WRAP_H_
