// Two kinds of text files: lists with one item in each line, and texts that a model reads.
#ifndef KVASIR_APP_CLI_TEXT_INPUT_H_
#define KVASIR_APP_CLI_TEXT_INPUT_H_

#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"
#include "io/text_file.h"

namespace kvasir {

// A trimmed line without its comment. A # begins one at the start of the line or after a blank.
std::string_view WithoutComment(std::string_view line);

// The lines of a file without blanks and comments. Empty lines are left out.
StatusOr<std::vector<std::string>> ReadLines(const std::string& path);

// A text for a model, as valid UTF-8. Its line ends stay, because the model can tell them apart; a
// line on standard error points out those of other systems.
StatusOr<std::string> ReadModelText(const std::string& path);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_TEXT_INPUT_H_
