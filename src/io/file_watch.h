// FileWatch: has files with keys, passwords and certificates read again when they change, and at SIGHUP.
//
// It looks at the files and not at events of the kernel, so it also follows the links that Kubernetes
// and certbot replace. A change counts once the files have stayed the same between two polls, so that a
// file is not read half-written, or a certificate without its key.
// Thread: one; any may call failing_count. A process has at most one FileWatch.
#ifndef KVASIR_IO_FILE_WATCH_H_
#define KVASIR_IO_FILE_WATCH_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <string>
#include <vector>

#include "base/status.h"

namespace kvasir {

class FileWatch {
 public:
  static constexpr std::chrono::milliseconds kTurn{250};  // Between two polls.

  // Calls CatchHangUps (io/signals.h). REQUIRES: the files are first read after this.
  FileWatch();

  // `reload` reads the files, and changes nothing if it fails. `what` names their content in the log.
  // Empty paths are left out. So are pipes and standard input, which can be read only once.
  void Add(std::string what, std::vector<std::string> paths, std::function<Status()> reload);
  // Reloads what has changed. After a SIGHUP, reloads everything and returns true.
  bool Poll();

  // How many contents keep their old values because their files are wrong.
  uint32_t failing_count() const { return failing_count_.load(); }

 private:
  using Stamp = std::vector<int64_t>;
  struct Content {
    std::string what;
    std::vector<std::string> paths;
    std::function<Status()> reload;
    Stamp read;  // When it was read.
    Stamp seen;  // At the last poll.
    bool failing = false;
  };

  static Stamp StampOf(const std::vector<std::string>& paths);

  int64_t started_ns_ = 0;  // On the clock of files.
  std::vector<Content> contents_;
  std::atomic<uint32_t> failing_count_{0};
};

}  // namespace kvasir

#endif  // KVASIR_IO_FILE_WATCH_H_
