#include "cli/foreign_variables.h"

#include <unistd.h>

#include <string_view>

#include "cli/output.h"

namespace kvasir {

void WarnOfForeignVariables(bool has_key) {
  for (char** entry = environ; *entry != nullptr; ++entry) {
    const std::string_view variable = *entry;
    const std::string_view name = variable.substr(0, variable.find('='));
    if (!name.starts_with("LLAMA_") && !name.starts_with("VLLM_")) continue;
    if (name.find("API_KEY") == name.npos) {
      LogLine(fmt::format("{} is ignored; Kvasir's variables are called KVASIR_<OPTION>", name));
      continue;
    }
    LogLine(fmt::format("warning: {} is ignored{}; set KVASIR_API_KEY{} instead", name,
                        has_key ? "" : ", so this server has no API key and is open to anyone",
                        name.ends_with("_FILE") ? "_FILE" : ""));
  }
}

}  // namespace kvasir
