#include "store/records/old_blocks.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <filesystem>

#include "io/descriptor.h"
#include "io/kept_files.h"
#include "kv/block_hash.h"
#include "store/records/record.h"

namespace kvasir {

TimeUs OldBlocksUntil(const std::string& directory) {
  const std::string note = directory + "/" + kept_files::kHadOldBlocks;
  if (::mkdir((directory + "/" + kept_files::kCheckedForOldBlocks).c_str(), 0700) == 0) {
    std::error_code error;
    for (std::filesystem::directory_iterator each(directory, error), end; each != end;
         each.increment(error)) {
      if (!BlockHashFromHex(each->path().filename().string()).has_value()) continue;
      const Descriptor created(::open(note.c_str(), O_WRONLY | O_CREAT | O_CLOEXEC, 0600));
      break;
    }
  }
  struct stat file = {};
  return ::stat(note.c_str(), &file) == 0 ? file.st_mtime * 1'000'000 + kRecordLifeUs : 0;
}

}  // namespace kvasir
