// KeyFlags: the options that say with which keys clients may use a server.
#ifndef KVASIR_APP_CLI_KEY_FLAGS_H_
#define KVASIR_APP_CLI_KEY_FLAGS_H_

#include <memory>
#include <string>
#include <vector>

#include "base/status.h"
#include "cli/options.h"
#include "door/key_file.h"
#include "door/key_watch.h"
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
  // Calls `take` whenever the keys in force change, until the result is destroyed. `at_start` is from
  // Read. Null without a file, and for pipes and standard input, which can be read only once.
  // `files` must outlive the result.
  [[nodiscard]] std::unique_ptr<KeyWatch> Watch(FileWatch& files,
                                                const std::vector<KeyEntry>& at_start,
                                                KeyWatch::Take take) const;
};

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_KEY_FLAGS_H_
