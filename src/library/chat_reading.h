// ChatReading: all that a library gives the model for one chat. Values.
#ifndef KVASIR_LIBRARY_CHAT_READING_H_
#define KVASIR_LIBRARY_CHAT_READING_H_

#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "library/quote.h"

namespace kvasir {

struct ChatReading {
  // What stands before one question.
  struct Turn {
    // Sentences of `part` and passages of others, best first. Earlier turns may have the same.
    std::vector<Quote> quotes = {};
    std::string note = {};  // About files that the question names, but that are skipped or unknown.
    bool names_files = false;  // The question has asked for each of the other documents.
  };

  // Each of those that it has text from, once.
  std::vector<std::shared_ptr<const Document>> DocumentsRead() const;

  std::optional<ChosenPart> part = std::nullopt;  // The cached prefix. nullopt: nothing matches.
  std::vector<Turn> turns = {};                   // For as many of the chat's last questions.
  std::vector<Quote> sources = {};  // For the reply. They lie in `part`, or are among the quotes.
};

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_CHAT_READING_H_
