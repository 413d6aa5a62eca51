// Help: the layout of `--help`. Lines fit 100 columns, and a command's usual options come first.
#ifndef KVASIR_APP_CLI_HELP_H_
#define KVASIR_APP_CLI_HELP_H_

#include "cli/command.h"

namespace kvasir {

// Sets the layout of the help of `app`. `command` is null for the program and for groups of
// commands. REQUIRES: `command` lives until the help is printed.
void SetHelpLayout(CLI::App& app, const Command* command);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_HELP_H_
