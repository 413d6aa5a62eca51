// Warnings about settings of a model that Kvasir does not apply, although they could change answers.
//
// A setting that Kvasir knows to be wrong for it is refused where it is read. These functions catch
// the rest: whatever nothing has read, is switched on, and is not known to be harmless.
// Thread: pure functions.
#ifndef KVASIR_HUB_IGNORED_SETTINGS_H_
#define KVASIR_HUB_IGNORED_SETTINGS_H_

#include <string>
#include <vector>

#include "gguf/file.h"
#include "hub/config.h"
#include "hub/text_files.h"

namespace kvasir {

// For config.json, tokenizer_config.json and generation_config.json. `view` presents the folder.
// REQUIRES: everything that Kvasir uses of `config` has been read.
void WarnOfIgnoredSettings(const HubConfig& config, const TextFiles& files, const GgufFile& view,
                           std::vector<std::string>& warnings);

// Refuses what the function above would warn of in config.json.
void RefuseIgnoredSettings(const HubConfig& config);

// For the keys of a GGUF file, whatever their prefix. Fails instead for a key of an architecture that
// refuses unknown ones, and for one that could change RoPE or attention.
Status WarnOfIgnoredKeys(const GgufFile& file, std::vector<std::string>& warnings);

}  // namespace kvasir

#endif  // KVASIR_HUB_IGNORED_SETTINGS_H_
