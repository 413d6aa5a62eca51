// Notation: how the values of a JSON Schema are written. The default is JSON itself; the others are
// those in which models write the arguments of calls. Values.
#ifndef KVASIR_TEXT_GRAMMAR_NOTATION_H_
#define KVASIR_TEXT_GRAMMAR_NOTATION_H_

#include <optional>
#include <string>
#include <vector>

namespace kvasir {

struct Notation {
  // A string whose characters stand for themselves.
  struct Quoting {
    std::string open, close;
    std::vector<std::string> forbidden;  // Texts that would be taken for its end.
    bool escapes = false;                // It may also have Python's escapes, such as \n.
  };
  // An object as a row of members, without brackets. All but `item` are markers (text/marker.h).
  struct Members {
    std::string key;    // Before a value.
    std::string close;  // Behind a value.
    std::string separator;
    std::string item;  // If not empty, an array is a row of members that all have this key.
    std::string
        string_type;  // If not empty, `key` has a slot for a type, and this is the string's.
  };

  bool json_strings = true;  // Strings may be written as in JSON, beside `quotings`.
  std::vector<Quoting> quotings = {};
  bool python_words = false;  // True, False and None may stand for true, false and null.
  bool bare_keys = false;     // Keys have no quotes.
  bool sorted_keys = false;   // Keys may also come in alphabetical order.
  std::optional<Members> members = {};
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_NOTATION_H_
