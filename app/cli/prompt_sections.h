// The sections [prompt NAME] of the configuration file.
#ifndef KVASIR_APP_CLI_PROMPT_SECTIONS_H_
#define KVASIR_APP_CLI_PROMPT_SECTIONS_H_

#include <vector>

#include "base/status.h"
#include "cli/settings.h"
#include "door/named_prompts.h"

namespace kvasir {

// The prompts that these settings describe, without their texts. REQUIRES: each of them IsOfPrompt.
StatusOr<std::vector<NamedPrompt>> PromptsOfSections(const std::vector<Setting>& settings);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_PROMPT_SECTIONS_H_
