// The sections [prompt NAME] of the configuration file.
#ifndef KVASIR_APP_CLI_PROMPT_SECTIONS_H_
#define KVASIR_APP_CLI_PROMPT_SECTIONS_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "cli/merged_settings.h"
#include "door/named_prompts.h"

namespace kvasir {

// The prompts of the configuration file, without their texts. `libraries` are the values of --library.
StatusOr<std::vector<NamedPrompt>> PromptsOfSections(const ModelSections& sections,
                                                     const std::vector<std::string>& libraries);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_PROMPT_SECTIONS_H_
