// The options that people know from llama-server and vLLM, and what each means here.
//
// One table decides. An option becomes Kvasir's own, or is accepted with a note because it asks for
// nothing that would change an answer, or is refused with advice. A command's own options come
// first. Only the command line is translated, not variables and files. Thread: a pure function.
#ifndef KVASIR_APP_CLI_FOREIGN_OPTIONS_H_
#define KVASIR_APP_CLI_FOREIGN_OPTIONS_H_

#include <map>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// All names of a command's options, with their dashes, and whether each takes a value.
using OwnOptions = std::map<std::string, bool>;

struct TranslatedOptions {
  std::vector<std::string> args;
  std::vector<std::string> notes;  // One for each option that has no effect.
};

// `args` are those after the command's name. What the table does not know stays as it is.
// kInvalidArgument: Kvasir cannot do what an option asks for, or its value is missing.
StatusOr<TranslatedOptions> TranslateForeignOptions(std::span<const std::string> args,
                                                    const OwnOptions& own);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_FOREIGN_OPTIONS_H_
