// KeyFlags: the options that say with which keys clients may use a server.
#ifndef KVASIR_APP_CLI_KEY_FLAGS_H_
#define KVASIR_APP_CLI_KEY_FLAGS_H_

#include <functional>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/options.h"
#include "door/key_file.h"
#include "io/file_watch.h"

namespace kvasir {

struct KeyFlags {
  std::vector<std::string> keys;
  std::string file;
  bool is_open = false;

  void Register(Options& options, const char* group);
  // Whether clients need a key.
  bool given() const { return !keys.empty() || !file.empty(); }
  StatusOr<std::vector<KeyEntry>> Read() const { return ReadKeys(keys, file); }
  // Passes all keys to `take` whenever the file has changed. This object must outlive `files`.
  void Watch(FileWatch& files, const std::function<void(std::vector<KeyEntry>)>& take) const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_KEY_FLAGS_H_
