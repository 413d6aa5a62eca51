// Stemmer: reduces words to the stems by which the index compares them, with SQLite's own tokenizer.
// Thread: one at a time.
#ifndef KVASIR_LIBRARY_STEMMER_H_
#define KVASIR_LIBRARY_STEMMER_H_

#include <memory>
#include <string>
#include <string_view>
#include <vector>

namespace kvasir {

class Stemmer {
 public:
  // The value of `tokenize` for a table of FTS5 that has the same stems.
  static std::string TokenizeOption();

  Stemmer();
  ~Stemmer();

  // Those of the text's SearchWords.
  std::vector<std::string> StemsOf(std::string_view text) const;
  // REQUIRES: `word` is from SearchWords.
  std::string StemOf(std::string_view word) const;

 private:
  struct Porter;

  std::vector<std::string> Tokenize(std::string_view words) const;

  const std::unique_ptr<Porter> porter_;
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_STEMMER_H_
