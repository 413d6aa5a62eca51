// Reads text from a file, or from standard input for "-".
#ifndef KVASIR_APP_CLI_TEXT_INPUT_H_
#define KVASIR_APP_CLI_TEXT_INPUT_H_

#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// The whole content, at most 256 MiB. Errors name `path` ("standard input" for "-").
StatusOr<std::string> ReadText(const std::string& path);

// The lines of a file without the blanks around them. Empty lines and those that begin with # are left out.
StatusOr<std::vector<std::string>> ReadLines(const std::string& path);

// "standard input" for "-", else the path: how messages name it.
std::string InputName(const std::string& path);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_TEXT_INPUT_H_
