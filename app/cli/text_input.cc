#include "cli/text_input.h"

#include <poll.h>
#include <sys/stat.h>
#include <unistd.h>

#include "cli/output.h"

namespace kvasir {

StatusOr<std::string> ReadModelText(const std::string& path) {
  KV_ASSIGN_OR_RETURN(std::string text, ReadText(path, LineEnds::kKeep));
  if (text.find('\r') != std::string::npos) {
    LogLine(InputName(path) + ": has line ends with CR, which the model reads as part of the text");
  }
  return text;
}

bool IsStandardInput(const std::string& path) {
  struct stat named = {}, input = {};
  return path == "-" || (::stat(path.c_str(), &named) == 0 && ::fstat(STDIN_FILENO, &input) == 0 &&
                         named.st_dev == input.st_dev && named.st_ino == input.st_ino);
}

StatusOr<std::string> ReadRedirectedInput() {
  constexpr int kQuietMs = 2000;
  struct stat input = {};
  if (::fstat(STDIN_FILENO, &input) != 0 ||
      !(S_ISFIFO(input.st_mode) || S_ISSOCK(input.st_mode) || S_ISREG(input.st_mode)))
    return std::string();
  // A parent process may have left its own pipe open, and never write to it.
  pollfd wanted = {STDIN_FILENO, POLLIN, 0};
  if (::poll(&wanted, 1, kQuietMs) == 0)
    LogLine("waiting for the standard input; if it is no part of the prompt, add < /dev/null");
  KV_ASSIGN_OR_RETURN(std::string text, ReadModelText("-"));
  if (text.find_first_not_of(" \t\r\n") == std::string::npos) text.clear();
  return text;
}

}  // namespace kvasir
