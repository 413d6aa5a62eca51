// StoreFlags: the options that say where KV is kept outside the process. StoreOpener opens those.
#ifndef KVASIR_SERVER_STORE_FLAGS_H_
#define KVASIR_SERVER_STORE_FLAGS_H_

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "io/url.h"
#include "server/flags/etcd_flags.h"
#include "server/flags/store_login_flags.h"
#include "store/block_codec.h"
#include "store/disk/disk_store.h"

namespace kvasir {

inline constexpr const char* kPrimaryReplica = "primary-replica";
inline constexpr const char* kMultiPrimary = "multi-primary";

// $XDG_CACHE_HOME/kvasir/kv or ~/.cache/kvasir/kv; empty if neither is set.
std::string DefaultKvDirectory();

// Reads "DIRECTORY" or "DIRECTORY,SIZE", the value of `option`.
StatusOr<DiskStore::Options> ParseDirectory(std::string_view option, const std::string& text);

// Reads the value of --kv-disk, which may also be off, auto or "auto,SIZE". The result's directory
// is empty if there is none.
StatusOr<DiskStore::Options> ParseKvDisk(const std::string& text);

// The addresses in "URL,URL". A part without a scheme belongs to the cluster before it.
std::vector<std::string> SplitUrls(const std::string& text);

struct StoreFlags {
  std::string host_memory = "auto";
  std::string disk = "auto";
  uint32_t disk_writes_per_day = WriteBudget::kUsualWritesADay;
  std::optional<std::string> remote;
  bool remote_read_only = false;
  std::optional<std::string> responses;  // May contain a password.
  EtcdFlags etcd;
  StoreLoginFlags login;
  std::optional<std::string> placement;
  std::optional<uint32_t> copies;
  std::string replication = kPrimaryReplica;
  std::optional<std::string> key_file;
  std::optional<BlockCodec::Key> key;  // From ReadKey.
  uint32_t wait_ms = 0;
  std::string available_memory;  // As in ModelSettings.
  FolderDisk disk_at_start;      // From NoteDisk.

  // Whether --kv-disk is auto, with or without a size.
  bool has_default_disk() const { return disk == "auto" || disk.starts_with("auto,"); }
  // The directory of --kv-disk; empty if there is none, or the value is wrong.
  std::string DiskDirectory() const;
  // Notes which disk has that directory, unless that is known. A parent does it for the processes
  // that it starts later.
  void NoteDisk();
  bool has_noted_disk() const {
    return !disk_at_start.path.empty() && disk_at_start.path == DiskDirectory();
  }
  // Why that disk could not be reached when it was probed; empty if it could.
  std::string disk_absence() const { return has_noted_disk() ? disk_at_start.absence() : ""; }
  // Where the clears wait that a store has not confirmed.
  MarkFolders mark_folders() const;
  bool has_stores(bool has_gpu) const {
    return disk != "off" || remote.has_value() || (has_gpu && host_memory != "off");
  }
  bool has_bucket() const { return remote.has_value() && SchemeOf(*remote) == "s3"; }
  // If so, a third of the plan's buffers is for blocks that wait for their upload.
  bool stages_packs() const { return has_bucket() && !remote_read_only; }
  TimeUs wait_us() const { return TimeUs{wait_ms} * 1000; }
  // The file for ClearTimes; empty without a disk.
  std::string ClearTimesPath() const;
  // Where the named prompts have their PromptFolders: beside the KV on disk, or else in the state
  // folder if their KV is remote. Empty: no KV outlasts the process.
  std::string HomeOfPrompts() const;
  // The folder of stored responses without --responses. nullopt: they are in memory. It is empty if
  // there is no state folder.
  std::optional<std::string> UsualResponseFolder() const;
  // Whether stored responses would be in the same place, under the same key.
  bool SharesRecordsWith(const StoreFlags& other) const;
  // Reads key_file, unless that has been done.
  Status ReadKey();
};

}  // namespace kvasir

#endif  // KVASIR_SERVER_STORE_FLAGS_H_
