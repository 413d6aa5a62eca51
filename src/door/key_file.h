// Reads the API keys of a server or router. docs/guides/TEAM.md has the format of key files.
// Thread: any.
#ifndef KVASIR_DOOR_KEY_FILE_H_
#define KVASIR_DOOR_KEY_FILE_H_

#include <string>
#include <vector>

#include "base/status.h"
#include "door/api_keys.h"

namespace kvasir {

// The values of --api-key, and then the keys in `file`, which may be empty for none. Whatever was meant
// to give keys and gives none is an error, not an open server. No error shows a key.
StatusOr<std::vector<KeyEntry>> ReadKeys(const std::vector<std::string>& keys,
                                         const std::string& file);

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEY_FILE_H_
