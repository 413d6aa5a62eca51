#include "cli/hints.h"

#include <algorithm>

#include "cli/nearest_name.h"
#include "cli/settings.h"

namespace kvasir {

std::string CommandHint(const std::string& typed, const std::vector<std::string>& known) {
  if (typed == "stop") return "; Ctrl-C stops a server, and `ollama stop MODEL` unloads a model";
  if (typed == "cache" || typed == "clear") {
    return "; `kvasir rm --kv MODEL` deletes a model's KV cache on disk, and POST /v1/kv/clear "
           "clears that of a running server";
  }
  return DidYouMean(typed, known);
}

std::string OptionHint(const std::string& typed, const std::vector<std::string>& known,
                       const std::string& command, bool is_option_of_serve) {
  if (typed == "--fast" && command == "pull")
    return "; write MODEL:R8 to get the weights that --fast uses";
  if ((typed == "--host" || typed == "--port") && std::ranges::count(known, "--listen") > 0)
    return "; give the address as --listen HOST:PORT";
  if (command == "stage" && is_option_of_serve)
    return "; it is an option of the server, `kvasir serve`";
  return DidYouMean(typed, known);
}

std::string KeyHint(const std::string& key, const std::vector<std::string>& known) {
  for (const std::string_view start : {"kvasir-", "export kvasir-"}) {
    if (!key.starts_with(start)) continue;
    const std::string option = key.substr(start.size());
    if (std::ranges::count(known, option) == 0) return DidYouMean(option, known);
    return fmt::format(
        "; {} is the name of an environment variable, so set it there, or write `{} = ...` here",
        EnvironmentName(option), option);
  }
  return DidYouMean(key, known);
}

}  // namespace kvasir
