// Text files that a model reads.
#ifndef KVASIR_APP_CLI_TEXT_INPUT_H_
#define KVASIR_APP_CLI_TEXT_INPUT_H_

#include <string>

#include "base/status.h"
#include "io/text_file.h"

namespace kvasir {

// A text for a model, as valid UTF-8. Its line ends stay, because the model can tell them apart; a
// line on standard error points out those of other systems.
StatusOr<std::string> ReadModelText(const std::string& path);

// Whether `path` is "-", or leads to the same pipe or file as the standard input.
bool IsStandardInput(const std::string& path);

// ReadModelText for a standard input that is a pipe, a socket or a file. Empty for any other, such as a
// terminal, and for one that has only white space.
StatusOr<std::string> ReadRedirectedInput();

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_TEXT_INPUT_H_
