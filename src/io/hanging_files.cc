#include "io/hanging_files.h"

#include <cstdlib>
#include <filesystem>
#include <fstream>

#include "base/strings.h"
#include "io/disk_calls.h"
#include "io/file_watch.h"
#include "io/log.h"
#include "io/signals.h"

namespace kvasir {

std::string FilesHang(const std::vector<std::string>& paths) {
  return JoinTexts(paths, " or ") + " hangs: the disk does not answer";
}

void AwaitFiles(const std::vector<std::string>& paths) {
  DiskCalls disk(FileWatch::kPatienceUs);
  for (const std::string& path : paths) {
    if (path.empty()) continue;
    disk.Post([path] {
      std::error_code ignored;
      if (std::filesystem::is_regular_file(path, ignored)) std::ifstream(path).get();
    });
    if (disk.Wait()) continue;
    LogLine(fmt::format("warning: {}; the start waits for it", FilesHang({path})));
    while (!disk.Wait()) {
      if (!SignalWithin(FileWatch::kTurn)) continue;
      PrintError("kvasir: stopped while waiting for {}\n", path);
      std::quick_exit(kExitOk);
    }
  }
}

}  // namespace kvasir
