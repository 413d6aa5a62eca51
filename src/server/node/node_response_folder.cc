#include "server/node/node_response_folder.h"

#include <fcntl.h>
#include <sys/utsname.h>
#include <unistd.h>

#include <filesystem>
#include <utility>
#include <vector>

#include "io/file_lock.h"
#include "io/folder_disk.h"
#include "io/home_path.h"
#include "io/log.h"
#include "store/records/record_codec.h"

namespace kvasir {
namespace {

constexpr const char* kHeldFile = "/in-use";

// A node's records are in no outbox. Merging is idempotent, so an interrupted copy can be repeated.
Status CopyRecords(RecordTable& from, RecordTable& to) {
  constexpr int64_t kBatch = 256;
  int64_t cursor = 0;
  do {
    KV_ASSIGN_OR_RETURN(const std::vector<Record> batch, from.List("", kBatch, &cursor));
    std::vector<Record> tombstones;
    for (const Record& listed : batch) {
      if (listed.is_tombstone()) {
        tombstones.push_back(listed);
        continue;
      }
      KV_ASSIGN_OR_RETURN(const std::vector<Record> found, from.Find({{listed.name}, {}}));
      if (found.empty() || SoundnessOf(found.front()) == Soundness::kCorrupt) continue;
      KV_ASSIGN_OR_RETURN(const int64_t room, to.RoomFor(listed.name));
      if (room < RecordTable::kRowBytes + std::ssize(found.front().sealed))
        return ResourceExhausted("they do not fit; give a larger size");
      KV_RETURN_IF_ERROR(to.Merge(found.front()).status());
    }
    KV_RETURN_IF_ERROR(to.MergeTombstones(tombstones));
  } while (cursor != 0);
  return OkStatus();
}

}  // namespace

NodeResponseFolder::NodeResponseFolder(const ServerAddress& listen)
    : port_prefix_(fmt::format("{}-", listen.port)) {
  utsname system = {};
  ::uname(&system);
  if (const std::string state = StateFolder(); !state.empty())
    path_ = fmt::format("{}/nodes/{}{}-{}", state, port_prefix_, system.nodename, listen.host);
}

// Empty if there is none.
std::string NodeResponseFolder::FindExisting() const {
  std::error_code error;
  if (path_.empty() || std::filesystem::exists(path_, error)) return path_;
  for (std::filesystem::directory_iterator each(std::filesystem::path(path_).parent_path(), error),
       end;
       !error && each != end; each.increment(error)) {
    if (each->path().filename().string().starts_with(port_prefix_) &&
        UseOfFile(each->path().string() + kHeldFile) == FileUse::kUnused)
      return each->path();
  }
  return "";
}

RecordTable::Options NodeResponseFolder::Use() {
  const FolderDisk disk = FolderDisk::AtStart(path_);
  if (disk.is_absent()) {
    LogLine(disk.advice());
    return {path_, /*max_bytes=*/0, disk};
  }
  std::string folder = FindExisting();
  std::error_code error;
  if (!folder.empty()) std::filesystem::rename(folder, path_, error);
  if (folder.empty() || !error) folder = path_;
  if (!folder.empty() && EnsurePrivateFolder(disk) == 0) {
    held_.emplace(::open((folder + kHeldFile).c_str(), O_RDWR | O_CREAT | O_CLOEXEC, 0600));
    HoldFile(held_->get());
    // The responses in a read-only folder must not seem deleted, and then return.
    if (held_->get() >= 0 || !RecordTable({folder}).IsUnused()) return {folder, /*max_bytes=*/0};
  }
  LogLine(fmt::format(
      "warning: this node takes no stored responses, because {}; give --disk DIR",
      path_.empty() ? "neither HOME nor XDG_STATE_HOME is set" : path_ + " cannot be written"));
  return {"", /*max_bytes=*/1};
}

Status NodeResponseFolder::MoveInto(const RecordTable::Options& table) const {
  const std::string folder = FindExisting();
  std::error_code error;
  if (folder.empty() || table.absent_disk.has_value() ||
      UseOfFile(folder + kHeldFile) == FileUse::kUsed ||
      std::filesystem::equivalent(folder, table.directory, error))
    return OkStatus();
  RecordTable from({folder}), to(table);
  if (from.IsUnused()) return OkStatus();
  const std::string context = "--disk cannot take the stored responses of " + folder;
  KV_RETURN_IF_ERROR(WithPrefix(CopyRecords(from, to), context));
  // Erasures would no longer reach a copy that stayed here.
  std::filesystem::remove(folder + "/responses.db", error);
  if (error) return Internal("{}: {}; delete that folder", context, error.message());
  for (const char* name : {"/responses.db-journal", kHeldFile, ""})
    std::filesystem::remove(folder + name, error);
  return OkStatus();
}

}  // namespace kvasir
