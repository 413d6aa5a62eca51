#include "io/home_path.h"

#include <pwd.h>

#include <array>
#include <cstdlib>

namespace kvasir {
namespace {

// Empty if there is no such user.
std::string HomeOf(const std::string& user) {
  std::array<char, 16384> strings{};
  passwd entry{};
  passwd* found = nullptr;
  ::getpwnam_r(user.c_str(), &entry, strings.data(), strings.size(), &found);
  return found == nullptr ? "" : found->pw_dir;
}

}  // namespace

std::string FirstVariable(std::initializer_list<const char*> names, std::string otherwise) {
  for (const char* name : names) {
    const char* value = std::getenv(name);
    if (value != nullptr && *value != '\0') return value;
  }
  return otherwise;
}

StatusOr<std::string> ExpandHome(std::string_view path) {
  if (!path.starts_with('~')) return std::string(path);
  const std::string user(path.substr(1, path.find('/') - 1));
  const std::string home = user.empty() ? FirstVariable({"HOME"}) : HomeOf(user);
  if (!home.empty()) return home + std::string(path.substr(1 + user.size()));
  if (!user.empty()) return std::string(path);
  return InvalidArgument("{}: ~ has no meaning because HOME is not set; write the whole path",
                         path);
}

std::string UserFolder(const char* variable, std::string_view below_home) {
  const std::string given = ExpandHome(FirstVariable({variable})).value_or("");
  if (given.starts_with('/')) return given;
  return ExpandHome(fmt::format("~/{}", below_home)).value_or("");
}

std::string StateFolder() {
  const std::string of_unit = FirstVariable({"STATE_DIRECTORY"});  // It is a list.
  const bool is_given = ExpandHome(FirstVariable({"XDG_STATE_HOME"})).value_or("").starts_with('/');
  if (of_unit.starts_with('/') && !is_given) return of_unit.substr(0, of_unit.find(':'));
  const std::string state = UserFolder("XDG_STATE_HOME", ".local/state");
  return state.empty() ? state : state + "/kvasir";
}

std::string InStateFolder(std::string_view name) {
  const std::string state = StateFolder();
  return state.empty() ? state : fmt::format("{}/{}", state, name);
}

Status CheckFolderIsExpanded(std::string_view folder) {
  constexpr const char* kAdvice = "If the folder really has that name, put ./ before it";
  for (const std::string_view quote : {"\"", "'", "`", "\\\"", "“", "”", "„", "‘", "’", "«", "»"}) {
    if (!folder.starts_with(quote)) continue;
    return InvalidArgument(
        "the value begins with a quote, which Docker's --env-file, for example, does not remove; "
        "write it without quotes. {}",
        kAdvice);
  }
  if (!folder.starts_with('$') && !folder.starts_with('%')) return OkStatus();
  return InvalidArgument(
      "the value begins with a variable that was not expanded; write the whole path, or begin it "
      "with ~/. {}",
      kAdvice);
}

}  // namespace kvasir
