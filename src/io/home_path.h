// Paths in the user's home folder, and the environment variables that name such places.
//
// A shell expands ~ only at the start of an unquoted word. Paths from settings files, variables and
// --option=~/x arrive unexpanded. Thread: any, while no thread changes the environment.
#ifndef KVASIR_IO_HOME_PATH_H_
#define KVASIR_IO_HOME_PATH_H_

#include <initializer_list>
#include <string>
#include <string_view>

#include "base/status.h"

namespace kvasir {

// The first of these environment variables that is not empty, or else `otherwise`.
std::string FirstVariable(std::initializer_list<const char*> names, std::string otherwise = "");

// Replaces a leading ~ or ~USER by that home folder. Other paths stay as they are, and so does the
// name of a user who does not exist. kInvalidArgument: the path needs a home, and there is none.
StatusOr<std::string> ExpandHome(std::string_view path);

// The folder in `variable`, such as XDG_CACHE_HOME, or else `below_home` in $HOME. Empty if neither
// variable is set. A relative path counts as none, as the XDG specification demands.
std::string UserFolder(const char* variable, std::string_view below_home);

// The folder for data that must outlast a cleaned cache: `kvasir` in XDG_STATE_HOME, or else systemd's
// STATE_DIRECTORY, or else ~/.local/state/kvasir. Empty if no variable names one. It may not exist yet.
std::string StateFolder();
// The path of `name` in it; empty if there is no state folder.
std::string InStateFolder(std::string_view name);

// Refuses a folder that begins with a quote or a variable, which a shell would have replaced. The
// error does not show the value, because that may be an address with a password.
Status CheckFolderIsExpanded(std::string_view folder);

}  // namespace kvasir

#endif  // KVASIR_IO_HOME_PATH_H_
