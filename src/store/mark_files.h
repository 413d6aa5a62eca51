// MarkFiles: facts about roots that must survive a restart, and that bind all processes that see them.
//
//   FOLDER/<kind>-<store>-<root>
//
// <store> is 16 digits of the SHA-256 of the store's address. For a store with an endpoint, the last
// eight are those of the endpoint's. <root> is as the store sees it. The file's modification time is
// the mark's time.
//
// A mark may be empty, so it needs no room. Otherwise it has lines of details, and its time as the
// last line. A later modification time makes the details void. The marks of releases up to 0.7.0
// name no endpoint, and apply to all.
// Thread: any for the const methods, and one at a time for each of the others.
#ifndef KVASIR_STORE_MARK_FILES_H_
#define KVASIR_STORE_MARK_FILES_H_

#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/mutex.h"
#include "base/status.h"
#include "io/descriptor.h"
#include "io/folder_disk.h"
#include "kv/block_hash.h"

namespace kvasir {

// Marks are written by threads that may hang with the disk. After this time without progress, the
// reply to a clear no longer promises a retry. It is less than kMaxDropWaitUs.
inline constexpr TimeUs kMarkPatienceUs = 1'500'000;

// Each mark is written to both folders, and holds while either has it. An empty path is left out.
struct MarkFolders {
  bool empty() const { return kv.empty() && state.empty(); }
  std::string shown() const;  // For messages.

  // The folder of KV. Servers that share only this one see the marks too, as do earlier releases.
  std::string kv = {};
  std::string state = {};  // In the state folder, which outlasts a cleaned or changed cache.
};

class MarkFiles {
 public:
  using Details = std::set<std::string>;  // Lines. Empty: they are unknown.
  struct Mark {
    BlockHash root;
    TimeUs time = 0;      // Unix time.
    bool is_own = false;  // Otherwise it is for another store.
    Details details = {};
  };

  // Without folders, nothing is kept. A missing one is created for the first mark,
  // unless its disk was unmounted (io/folder_disk.h).
  // `endpoint` tells stores with the same address apart.
  MarkFiles(const MarkFolders& folders, std::string_view kind, std::string_view address,
            std::string_view endpoint = "");
  // The same without a call to the disk.
  MarkFiles(const std::vector<FolderDisk>& disks, std::string_view kind, std::string_view address,
            std::string_view endpoint = "");

  // The marks of this kind, for all stores, without their details.
  std::vector<Mark> List() const;
  // The roots that have marks for this store. nullopt if the folders are unchanged, or were listed
  // too recently: the pause is a second, and grows with their size. `now` is on any steady clock.
  std::optional<std::set<BlockHash>> PollRoots(TimeUs now);
  // A shell pattern for the marks of each other endpoint with this address.
  std::set<std::string> PatternsOfOtherEndpoints() const;

  // If so, a missing mark may return.
  bool IsUnmounted() const;
  bool Has(const BlockHash& root) const;
  std::optional<Mark> Get(const BlockHash& root) const;
  // Fails if no folder takes it. Leaves the details out where the disk has no room for them.
  Status Put(const BlockHash& root, TimeUs time, const Details& details = {}) const;
  // Keeps a mark that another process has given a later time. One that cannot be removed, as on a
  // read-only disk, no longer counts for Has and Get.
  void Remove(const BlockHash& root, TimeUs time) const;
  // Removes the marks of this kind up to that time, for all stores. Also removes the unfinished files
  // that killed processes have left over an hour before it.
  void RemoveAllUntil(TimeUs time) const;

  // A claim tells other processes that this one works on the store's marks. It excludes nothing, and
  // ends with the process. Where the file system has no locks, no claim is seen.
  void SetClaim(bool claims);
  bool IsClaimedByOthers() const;  // Not during SetClaim.

 private:
  struct Folder {
    FolderDisk disk;
    std::unique_ptr<Descriptor> claim = nullptr;
  };

  std::set<std::string> FileNames() const;
  std::vector<std::string> PathsOf(const std::string& name) const;
  std::vector<std::string> OwnPathsOf(const BlockHash& root) const;
  std::optional<BlockHash> RootOfName(const std::string& name) const;  // For any store.
  std::optional<TimeUs> TimeOf(const std::string& path) const;
  bool IsOwn(const std::string& name) const;

  std::vector<Folder> folders_;
  const std::string kind_start_;
  const std::vector<std::string> name_starts_;  // New marks get the first one.
  TimeUs poll_at_ = 0;
  std::optional<TimeUs> polled_change_at_;
  mutable Mutex mutex_;
  mutable std::map<std::string, TimeUs> unremoved_ KV_GUARDED_BY(mutex_);  // Times, by path.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_MARK_FILES_H_
