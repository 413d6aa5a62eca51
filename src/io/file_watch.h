// FileWatch: has files with passwords, certificates and prompts read again when they change, and at
// SIGHUP.
//
// It looks at the files and not at events of the kernel, so it also follows the links that Kubernetes
// and certbot replace. A change counts once the files have stayed the same between two polls, so that a
// file is not read half-written, or a certificate without its key.
//
// Each content is looked at and read on a thread of its own. So a file that hangs delays neither
// another content nor the caller's loop.
// Thread: one; any may call failing_count. A process has at most one FileWatch.
#ifndef KVASIR_IO_FILE_WATCH_H_
#define KVASIR_IO_FILE_WATCH_H_

#include <atomic>
#include <chrono>
#include <cstdint>
#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "base/clock.h"
#include "base/status.h"

namespace kvasir {

class FileWatch {
 public:
  static constexpr std::chrono::milliseconds kTurn{250};  // Between two polls.
  static constexpr TimeUs kPatienceUs = 3'000'000;        // A file that takes longer hangs.

  // Puts what was read into use. Poll calls it, so it must not touch the files.
  using Take = std::function<Status()>;
  struct Content {
    std::string what;  // Its name in the log, in the plural.
    // Empty paths are left out. With a pipe or standard input, which can be read only once, the
    // content is not watched.
    std::vector<std::string> paths;
    // Runs on the content's thread, and may outlive this object, so it must own what it uses.
    // After kNotFound, it is repeated at each poll, because a disk's error may pass without a change.
    std::function<StatusOr<Take>()> read;
    bool is_unread = false;                     // If so, it is read even without a change.
    const char* if_wrong = "stay as they are";  // For the log.
  };
  struct Standing {
    Status fault = OkStatus();  // The result of the last reading.
    bool hangs = false;
  };

  // Calls CatchHangUps (io/signals.h). REQUIRES: the files are first read after this.
  explicit FileWatch(TimeUs patience_us = kPatienceUs);
  ~FileWatch();

  // Poll keeps the result up to date. It lives as long as this object.
  const Standing& Add(Content content);
  // For a content that any thread may replace. `reload` runs as Content::read does.
  void Add(std::string what, std::vector<std::string> paths, std::function<Status()> reload);
  // Reloads what has changed. After a SIGHUP, reloads everything and returns true. It waits for the
  // files only briefly, and leaves slower ones to a later call.
  bool Poll();

  // How many contents have files that are wrong or hang.
  uint32_t failing_count() const { return failing_count_.load() + (are_keys_failing_ ? 1 : 0); }
  // The key file has a watch of its own (door/key_watch.h), and counts too. Any thread may call it.
  void SetKeysFailing(bool are_failing) { are_keys_failing_.store(are_failing); }

 private:
  class Watched;

  const TimeUs patience_us_;
  int64_t started_ns_ = 0;  // On the clock of files.
  std::vector<std::unique_ptr<Watched>> contents_;
  std::atomic<uint32_t> failing_count_{0};
  std::atomic<bool> are_keys_failing_{false};
};

}  // namespace kvasir

#endif  // KVASIR_IO_FILE_WATCH_H_
