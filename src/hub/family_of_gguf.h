// Finds the hub family of a GGUF model. A PEFT adapter has the names and orders of its base's folder,
// which may be on another machine. Thread: pure function.
#ifndef KVASIR_HUB_FAMILY_OF_GGUF_H_
#define KVASIR_HUB_FAMILY_OF_GGUF_H_

#include "base/status.h"
#include "gguf/file.h"
#include "hub/family.h"

namespace kvasir {

// The result's config has only the settings that HubFamily::map_tensors reads, and its keys have only
// the architecture. kUnimplemented if Kvasir reads no folders of this architecture.
StatusOr<FolderModel> FolderModelOf(const GgufFile& file);

}  // namespace kvasir

#endif  // KVASIR_HUB_FAMILY_OF_GGUF_H_
