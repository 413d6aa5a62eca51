// Reads a PEFT folder as an adapter that is not merged.
//
// Families rename, reorder and slice their matrices on the way to GGUF. The family's own rules show
// how: they are applied to matrices whose values are their own indices. Thread: any.
#ifndef KVASIR_HUB_PEFT_ADAPTER_H_
#define KVASIR_HUB_PEFT_ADAPTER_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "gguf/file.h"
#include "model/adapter_source.h"

namespace kvasir {

// `base_config` is the path of a config.json of `base`, which may itself be a GGUF file. Fails unless
// each tensor of the adapter is used, or changes nothing.
StatusOr<AdapterSource> ReadPeftAdapter(const std::string& folder, const std::string& base_config,
                                        const GgufFile& base, std::vector<std::string>& warnings);

}  // namespace kvasir

#endif  // KVASIR_HUB_PEFT_ADAPTER_H_
