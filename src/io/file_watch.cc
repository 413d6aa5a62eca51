#include "io/file_watch.h"

#include <sys/stat.h>

#include <ctime>
#include <utility>

#include "io/log.h"
#include "io/signals.h"

namespace kvasir {
namespace {

int64_t NanosecondsOf(const timespec& time) { return time.tv_sec * 1'000'000'000 + time.tv_nsec; }

}  // namespace

FileWatch::FileWatch() {
  CatchHangUps();
  timespec now = {};
  ::clock_gettime(CLOCK_REALTIME_COARSE, &now);
  started_ns_ = NanosecondsOf(now);
}

FileWatch::Stamp FileWatch::StampOf(const std::vector<std::string>& paths) {
  Stamp stamp;
  for (const std::string& path : paths) {
    struct stat file = {};  // Zeros stand for a missing file.
    (void)::stat(path.c_str(), &file);
    stamp.insert(stamp.end(),
                 {static_cast<int64_t>(file.st_ino), file.st_size, NanosecondsOf(file.st_ctim)});
  }
  return stamp;
}

void FileWatch::Add(std::string what, std::vector<std::string> paths,
                    std::function<Status()> reload) {
  std::erase(paths, "");
  if (paths.empty()) return;
  const Stamp stamp = StampOf(paths);
  bool changed = false;  // Perhaps since the first reading.
  for (const std::string& path : paths) {
    struct stat file = {};
    if (path == "-" || (::stat(path.c_str(), &file) == 0 && !S_ISREG(file.st_mode))) return;
    changed |= NanosecondsOf(file.st_ctim) > started_ns_;
  }
  contents_.push_back(
      {std::move(what), std::move(paths), std::move(reload), changed ? Stamp() : stamp, stamp});
}

bool FileWatch::Poll() {
  const bool all = TakeReloadSignal();
  uint32_t failing_count = 0;
  for (Content& content : contents_) {
    const Stamp stamp = StampOf(content.paths);
    const bool steady = stamp == std::exchange(content.seen, stamp);
    if (all || (steady && stamp != content.read)) {
      content.read = stamp;
      const Status status = content.reload();
      content.failing = !status.ok();
      LogLine(status.ok()
                  ? fmt::format("{} were read again", content.what)
                  : fmt::format("{} stay as they are: {}", content.what, MessageOf(status)));
    }
    failing_count += content.failing ? 1 : 0;
  }
  failing_count_.store(failing_count);
  return all;
}

}  // namespace kvasir
