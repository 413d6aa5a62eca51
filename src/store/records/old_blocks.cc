#include "store/records/old_blocks.h"

#include <fcntl.h>
#include <sys/stat.h>

#include <filesystem>

#include "io/descriptor.h"

namespace kvasir {

TimeUs OldBlocksUntil(const std::string& directory) {
  const std::string note = directory + "/upgraded";
  if (::mkdir((directory + "/since-0.4").c_str(), 0700) == 0) {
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

// The note is a tombstone that covers nothing.
TimeUs OldBlocksUntil(RemoteRecords& remote, const RecordCodec& codec, TimeUs now) {
  const std::string name = codec.Name("note", "upgraded"), owner = codec.Name("note", "");
  const RemoteRecords::Found found = remote.Find({{}, {name}}, now);
  if (!found.records.empty()) return found.records.front().stamp;
  const TimeUs until = remote.IsEmpty(now) ? 0 : now + kRecordLifeUs;
  RemoteRecords::Delivery delivery;
  if (found.failures.empty())
    remote.Deliver({name, owner, owner, owner, until, now + 100 * kRecordLifeUs}, now, &delivery);
  return until;
}

}  // namespace kvasir
