// The ends of the messages about an unknown name. Each begins with "; ", or is empty if there is no
// advice. Thread: pure functions.
#ifndef KVASIR_APP_CLI_HINTS_H_
#define KVASIR_APP_CLI_HINTS_H_

#include <string>
#include <vector>

namespace kvasir {

std::string CommandHint(const std::string& typed, const std::vector<std::string>& known);

// `known` has the long options of `command`. Short ones are left out, since one letter is near
// every other.
std::string OptionHint(const std::string& typed, const std::vector<std::string>& known,
                       const std::string& command, bool is_option_of_serve);

// For a key in the configuration file, which may be one of variables, as systemd and Docker read them.
std::string KeyHint(const std::string& key, const std::vector<std::string>& known);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_HINTS_H_
