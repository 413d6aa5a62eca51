// MarkFiles: marker files that tell other processes, and this one after a restart, about a store's
// KV.
//
// A *mark* is a file that states one fact about one root, which is the hash that groups a client's
// KV blocks. For example, a mark of the kind "clear" says that the store must still delete those
// blocks.
//
//   FOLDER/<kind>-<store>-<root>
//
// <store> is 16 hexadecimal digits of the SHA-256 of the store's address. Buckets with one address
// can differ in their endpoint, so with an endpoint, the last eight digits are from the endpoint's
// SHA-256. The marks of releases up to 0.7.0 name no endpoint, and apply to all endpoints.
// <root> is from BlockCodec::StoredRoot.
//
// The file's modification time is the mark's time, so an empty file is a valid mark, and fits on a
// full disk. A mark may also have lines of *details*, followed by its time as the last line. If the
// modification time is later than that line, the details are out of date and are ignored.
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

// The thread that writes a clear's mark may hang with its disk. After this time without progress,
// the reply to the clear says that it will not be retried. So it must be shorter than
// kMaxDropWaitUs (block_store.h), for which that reply waits.
inline constexpr TimeUs kMarkPatienceUs = 1'500'000;

// Each mark is written to both folders, and holds while either has it. An empty path is left out.
struct MarkFolders {
  bool empty() const { return kv.empty() && state.empty(); }
  std::string shown() const;  // For messages.

  // The folder of the disk cache. Servers that share only this folder see the marks too, as do
  // earlier releases.
  std::string kv = {};
  // A folder within the server's state folder, which outlasts a deleted or moved cache.
  std::string state = {};
};

class MarkFiles {
 public:
  using Details = std::set<std::string>;  // Lines. Empty: they are unknown.
  struct Mark {
    BlockHash root;
    TimeUs time = 0;      // Unix time.
    bool is_own = false;  // It is for this object's store, and not for another one.
    Details details = {};
  };

  // Handles the marks of one `kind` for the store with that address and endpoint. Without folders,
  // nothing is kept. A missing folder is created for the first mark, unless its disk was unmounted
  // (io/folder_disk.h).
  MarkFiles(const MarkFolders& folders, std::string_view kind, std::string_view address,
            std::string_view endpoint = "");
  // The same for folders that were probed already, so that it makes no call to the disk.
  MarkFiles(const std::vector<FolderDisk>& disks, std::string_view kind, std::string_view address,
            std::string_view endpoint = "");

  // The marks of this kind, for all stores, without their details.
  std::vector<Mark> List() const;
  // The roots that have marks for this store. nullopt if the folders are unchanged, or were listed
  // too recently. Listings are a second apart, and more for large folders. `now` is on a steady
  // clock.
  std::optional<std::set<BlockHash>> PollRoots(TimeUs now);
  // Returns shell patterns for the marks that have this address but another endpoint, so that a
  // message can name those files.
  std::set<std::string> PatternsOfOtherEndpoints() const;

  // Whether the disk of a folder is unmounted. A mark that seems missing may then come back.
  bool IsUnmounted() const;
  // Has, Get, Put and Remove are about the root's mark for this object's store.
  bool Has(const BlockHash& root) const;
  std::optional<Mark> Get(const BlockHash& root) const;
  // Writes or replaces the root's mark. `time` is Unix time. Fails if there are folders and none
  // takes it. On a full disk, it leaves the details out and succeeds.
  Status Put(const BlockHash& root, TimeUs time, const Details& details = {}) const;
  // Removes the root's mark, unless another process has given it a time after `time`. A mark that
  // cannot be removed, as on a read-only disk, no longer counts for Has and Get.
  void Remove(const BlockHash& root, TimeUs time) const;
  // Removes the marks of this kind up to that time, for all stores. Also removes the unfinished files
  // that killed processes have left over an hour before it.
  void RemoveAllUntil(TimeUs time) const;

  // A *claim* is a shared file lock, which tells other processes that this one is acting on the
  // store's marks. Several processes can hold one, and it ends with the process. Where the file
  // system has no locks, no claim is seen.
  void SetClaim(bool claims);
  bool IsClaimedByOthers() const;  // REQUIRES: no call of SetClaim runs meanwhile.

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
  const std::string kind_start_;  // "<kind>-"
  // "<kind>-<store>-" for each spelling of the store's address. New marks get the first one.
  const std::vector<std::string> name_starts_;
  TimeUs poll_at_ = 0;                      // PollRoots lists nothing before this time.
  std::optional<TimeUs> polled_change_at_;  // The folders' modification time at the last listing.
  mutable Mutex mutex_;
  // The times of the marks that Remove could not delete, by path.
  mutable std::map<std::string, TimeUs> unremoved_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_MARK_FILES_H_
