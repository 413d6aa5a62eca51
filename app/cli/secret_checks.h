// A secret that was given counts, or the command does not start. These checks find the keys, passwords
// and certificates that would be ignored or misread.
#ifndef KVASIR_APP_CLI_SECRET_CHECKS_H_
#define KVASIR_APP_CLI_SECRET_CHECKS_H_

#include <map>
#include <span>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

// Every option of a command, as "--name", with its values from all sources; none if it is not given.
using OptionValues = std::map<std::string, std::vector<std::string>>;

// `known_variables` has the names of all commands' variables. No error shows a secret.
Status CheckSecrets(const OptionValues& options, std::span<const std::string> known_variables);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SECRET_CHECKS_H_
