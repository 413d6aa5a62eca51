// Quote: a piece of a document's text. Thread: a value.
#ifndef KVASIR_LIBRARY_QUOTE_H_
#define KVASIR_LIBRARY_QUOTE_H_

#include <cstdint>
#include <string_view>
#include <vector>

#include "library/document.h"
#include "protocol/sources.h"

namespace kvasir {

struct Quote {
  std::string_view text() const { return part.text().substr(begin, end - begin); }
  // The page of a PDF on which it begins, from 1 on. 0 for other files.
  uint32_t Page() const;
  Source AsSource() const;

  ChosenPart part;
  uint32_t begin = 0;  // These are offsets in the text of that part.
  uint32_t end = 0;
};

// The units that the index ranks, of about a paragraph each. Together they are the part's text.
std::vector<Quote> PassagesOf(const ChosenPart& part);

// The sentences of a part, without the space around them. None lies on two pages. A heading or another
// short piece joins the next one, and a very long sentence is cut.
std::vector<Quote> SentencesOf(const ChosenPart& part);

}  // namespace kvasir

#endif  // KVASIR_LIBRARY_QUOTE_H_
