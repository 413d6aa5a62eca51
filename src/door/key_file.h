// Reads the API keys of a server or router. docs/guides/TEAM.md has the format of key files.
// No error shows a key, because logs are less secret than keys. Thread: any.
#ifndef KVASIR_DOOR_KEY_FILE_H_
#define KVASIR_DOOR_KEY_FILE_H_

#include <cstddef>
#include <string>
#include <vector>

#include "base/status.h"
#include "door/api_keys.h"

namespace kvasir {

// A line of a key file that is neither empty nor a comment.
struct KeyLine {
  size_t number = 0;    // The first line has 1. 0 stands for --api-key.
  KeyEntry entry = {};  // If the line is invalid, only `key` and `is_disabled` have a meaning.
  Status status = {};   // Why the line is invalid.
};

struct KeyFile {
  std::vector<KeyLine> lines;
  // The values of --api-key and then the keys of the lines, or the file's first fault. Entries with
  // the same key are equal. An error begins with the file's name.
  StatusOr<std::vector<KeyEntry>> keys;
};

// `given` has the values of --api-key, to which a line may give settings.
KeyFile ParseKeyFile(const std::vector<std::string>& given, const std::string& name,
                     std::string bytes);

// The values of --api-key, and then the keys in `file`, which may be empty for none. Whatever was meant
// to give keys and gives none is an error, not an open server.
StatusOr<std::vector<KeyEntry>> ReadKeys(const std::vector<std::string>& given,
                                         const std::string& file);

}  // namespace kvasir

#endif  // KVASIR_DOOR_KEY_FILE_H_
