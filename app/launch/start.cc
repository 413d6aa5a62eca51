#include "launch/start.h"

#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <optional>
#include <sstream>
#include <string_view>
#include <utility>
#include <vector>

#include "base/control_characters.h"
#include "io/descriptor.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

// Returns a private file in `folder` that has this text, or nothing and sets errno. Its name is random,
// because all users can read arguments, and could guess the key from a digest.
std::optional<std::string> FindOrWriteFile(const std::string& folder, const std::string& text) {
  const std::string start = std::filesystem::path(folder) / "kvasir-launch-";
  std::error_code error;
  for (std::filesystem::directory_iterator at(folder, error), end; !error && at != end;
       at.increment(error)) {
    struct stat file = {};
    if (at->path().native().starts_with(start) && ::lstat(at->path().c_str(), &file) == 0 &&
        file.st_uid == ::geteuid() && file.st_mode == (S_IFREG | 0600) &&
        ReadText(at->path()).value_or("") == text) {
      return at->path();
    }
  }
  std::string path = start + "XXXXXX";
  const Descriptor file(::mkstemp(path.data()));
  if (file.get() < 0) return std::nullopt;
  if (std::cmp_equal(::write(file.get(), text.data(), text.size()), text.size())) return path;
  ::unlink(path.c_str());
  return std::nullopt;
}

std::string FolderIn(const char* variable, const std::string& otherwise) {
  const char* value = std::getenv(variable);
  return value != nullptr && *value == '/' ? value : otherwise;
}

// The runtime folder is in memory, which keeps the key off the disk.
StatusOr<std::string> KeepSettings(const std::string& text) {
  const std::string folder = FolderIn("TMPDIR", "/tmp");
  for (const std::string& each : {FolderIn("XDG_RUNTIME_DIR", folder), folder}) {
    if (std::optional<std::string> path = FindOrWriteFile(each, text)) return *std::move(path);
  }
  return Internal("cannot write the agent's settings into {}: {}; name another folder in TMPDIR",
                  folder, std::strerror(errno));
}

std::string ShellWord(const std::string& text) {
  const auto is_plain = [](unsigned char c) {
    return std::isalnum(c) != 0 || (c != 0 && std::strchr("-_./:=,", c) != nullptr);
  };
  if (!text.empty() && text[0] != '=' && std::all_of(text.begin(), text.end(), is_plain)) {
    return text;
  }
  std::string word = "'";
  for (std::string_view rest = text; !rest.empty();) {
    const TakenCharacter c = TakeCharacter(&rest);
    if (c.bytes == "\n" || !c.is_control()) {
      word += c.bytes == "'" ? R"('\'')" : c.bytes;
      continue;
    }
    // The terminal that shows the script would obey this character.
    for (const unsigned char byte : c.bytes)
      word += fmt::format(R"sh('"$(printf '\{:03o}')"')sh", byte);
  }
  return word + "'";
}

}  // namespace

StatusOr<std::string> FindProgram(const Agent& agent) {
  const char* variable = std::getenv("PATH");
  std::istringstream folders(variable != nullptr ? variable : "/usr/local/bin:/usr/bin:/bin");
  for (std::string folder; std::getline(folders, folder, ':');) {
    std::string path = folder + "/" + agent.program;
    std::error_code ignored;
    if (std::filesystem::is_regular_file(path, ignored) && ::access(path.c_str(), X_OK) == 0) {
      return path;
    }
  }
  return NotFound("{} is not in any folder of PATH; install it, for example with `{}`",
                  agent.program, agent.install_command);
}

Status BecomeProgram(const std::string& path, const AgentSettings& settings) {
  std::vector<std::string> words = {path};
  if (!settings.file_option.empty()) {
    KV_ASSIGN_OR_RETURN(const std::string file, KeepSettings(settings.file_text));
    words.insert(words.end(), {settings.file_option, file});
  }
  words.insert(words.end(), settings.arguments.begin(), settings.arguments.end());
  std::vector<char*> argv(words.size() + 1);
  std::transform(words.begin(), words.end(), argv.begin(), [](auto& word) { return word.data(); });
  for (const auto& [name, value] : settings.variables) {
    ::setenv(name.c_str(), value.c_str(), /*replace=*/1);
  }
  ::execvp(path.c_str(), argv.data());
  return Internal("cannot start {}: {}; check that it runs by itself", path, std::strerror(errno));
}

std::string AsShellScript(const std::string& program, const AgentSettings& settings) {
  std::string script;
  for (const auto& [name, value] : settings.variables) {
    script += fmt::format("export {}={}\n", name, ShellWord(value));
  }
  std::string command = program;
  if (!settings.file_option.empty()) {
    script +=
        fmt::format("file=$(mktemp)\nprintf %s {} >\"$file\"\n", ShellWord(settings.file_text));
    command += fmt::format(" {} \"$file\"", settings.file_option);
  }
  for (const std::string& argument : settings.arguments) {
    command += (argument.starts_with('-') ? " \\\n  " : " ") + ShellWord(argument);
  }
  return script + command + "\n";
}

}  // namespace kvasir
