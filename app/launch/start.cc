#include "launch/start.h"

#include <sys/prctl.h>
#include <unistd.h>

#include <algorithm>
#include <cctype>
#include <cerrno>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <filesystem>
#include <sstream>
#include <string_view>
#include <utility>
#include <vector>

#include "io/descriptor.h"

namespace kvasir {
namespace {

// Leaves a child that waits for the end of this process, and then removes the file.
bool RemoveAtEnd(const std::string& path) {
  const pid_t parent = ::getpid();
  sigset_t all;
  sigset_t before;
  ::sigfillset(&all);
  ::sigprocmask(SIG_SETMASK, &all, &before);
  const pid_t child = ::fork();
  if (child == 0) {
    ::setsid();
    ::closefrom(0);
    ::prctl(PR_SET_PDEATHSIG, SIGTERM);
    while (::getppid() == parent) ::sigwaitinfo(&all, nullptr);
    ::unlink(path.c_str());
    std::_Exit(0);
  }
  ::sigprocmask(SIG_SETMASK, &before, nullptr);
  return child > 0;
}

// A file without a name would not do: aider resolves the links in /proc/self/fd.
StatusOr<std::string> WriteTemporaryFile(const std::string& text) {
  const char* variable = std::getenv("TMPDIR");
  const std::string folder = variable != nullptr && *variable == '/' ? variable : "/tmp";
  std::string path = folder + "/kvasir-launch-XXXXXX";
  const Descriptor file(::mkstemp(path.data()));
  if (file.get() >= 0 && RemoveAtEnd(path) &&
      std::cmp_equal(::write(file.get(), text.data(), text.size()), text.size())) {
    return path;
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
  for (const char c : text) {
    if (c == '\'') {
      word += R"('\'')";
    } else if (c != '\n' && std::iscntrl(static_cast<unsigned char>(c)) != 0) {
      // The terminal that shows the script would obey this character.
      word += fmt::format(R"sh('"$(printf '\{:03o}')"')sh", static_cast<unsigned char>(c));
    } else {
      word += c;
    }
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
    KV_ASSIGN_OR_RETURN(const std::string file, WriteTemporaryFile(settings.file_text));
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
