#include "library/chat_reading.h"

#include <algorithm>

namespace kvasir {

std::vector<std::shared_ptr<const Document>> ChatReading::DocumentsRead() const {
  std::vector<std::shared_ptr<const Document>> documents;
  const auto add = [&documents](const ChosenPart& read) {
    if (std::ranges::count(documents, read.document) == 0) documents.push_back(read.document);
  };
  if (part.has_value()) add(*part);
  for (const Quote& source : sources) add(source.part);
  for (const Turn& turn : turns) {
    for (const Quote& quote : turn.quotes) add(quote.part);
  }
  return documents;
}

}  // namespace kvasir
