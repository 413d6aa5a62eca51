// DiskDrops: carries out clears of KV in the directory of a DiskStore.
//
// The directory has a folder for each *root*, which is the hash that groups a client's KV blocks.
// To *drop* a root is to delete its blocks, in two steps. Its folder is renamed first, after which
// no process finds them. The files are deleted later, because that takes long, and the clients'
// folders take turns. Failures are retried. A missing folder counts as deleted only if its disk is
// mounted.
//
// If a folder cannot be renamed, its root gets a marker file, called a *mark* (store/mark_files.h).
// Other processes then hide the root too, and take the drop over if this process ends.
// Invariant: from Order until its folder is renamed, a root is hidden: no block of it is served.
// Thread:    any, but only one may call DeleteFolders. Order and the const methods other than
//            IsHidden never wait for the disk. Roots are from BlockCodec::StoredRoot.
#ifndef KVASIR_STORE_DISK_DISK_DROPS_H_
#define KVASIR_STORE_DISK_DISK_DROPS_H_

#include <cstddef>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/mutex.h"
#include "store/block_store.h"
#include "store/disk/disk_files.h"
#include "store/disk/shared_index.h"
#include "store/mark_files.h"

namespace kvasir {

class DiskDrops {
 public:
  // The references must outlive it. With `survives_restart`, a root that cannot be renamed gets a mark.
  DiskDrops(DiskFiles& files, SharedIndex& index, bool survives_restart);

  // Takes over the drops whose marks are in the directory, so that DeleteFolders carries them out.
  // Call it once, before the first Order.
  void AdoptEarlierMarks();

  // Begins a drop, and hides the root at once. One call of CarryOut must follow. `client` is any
  // hash that the roots of one API key share; each client gets its own turn in DeleteFolders.
  void Order(const BlockHash& root, const BlockHash& client);
  // Renames the root's folder. If `root` is an owner, which stands for several roots
  // (store/root_owners.h), it renames their folders. It calls `on_step` after each one, so that the
  // caller can tell a long drop from a disk that hangs. A failure shows in Unconfirmed. The drop
  // stays unconfirmed until DeleteFolders has deleted all the files.
  void CarryOut(const BlockHash& root, const std::function<void()>& on_step);
  // Takes over the renamed folders of other processes, which may have been killed. If such a
  // process still runs, both delete the files, which does no harm.
  void AdoptFolders();
  // Retries the renames that have failed, and deletes the renamed folders. Call it regularly.
  void DeleteFolders();

  // Nothing under a hidden root may be found or loaded.
  bool IsHidden(const BlockHash& root) const;
  // As IsHidden, but it ignores the marks of other processes, and so does not wait for the disk.
  bool AwaitsRename(const BlockHash& root) const;
  // Returns the state of the root's drop; nullopt if it is complete, or if there is none. While an
  // adopted folder cannot be deleted, every root counts as unconfirmed, because its blocks may be
  // in that folder.
  std::optional<UnconfirmedDrop> Unconfirmed(const BlockHash& root) const;
  size_t count() const;  // The drops that are not complete.
  // Why a drop has failed; empty if none has.
  std::string problem() const;

 private:
  // A dropped root whose files are not all deleted yet.
  struct Drop {
    size_t order_count = 0;  // The orders that wait for CarryOut.
    bool renamed = false;
    std::vector<std::string> folders;  // The new names of its folder.
    std::string error;                 // Why the last attempt has failed.
    BlockHash client;
    bool has_failed = false;  // The running DeleteFolders has failed on it, and skips it.
    TimeUs marked_at = 0;     // The time of its mark; 0: it has none.
  };
  // The renamed folders, each with its root, that are deleted before the next client's.
  using Turn = std::vector<std::pair<BlockHash, std::string>>;

  void RenameWithOwned(const BlockHash& root, const std::function<void()>& on_step);
  void Rename(const BlockHash& root, int listing_error);
  void RetryRenames();
  void AdoptMarks();
  std::map<BlockHash, Turn> NextTurns();
  void Delete(const Turn& turn);

  DiskFiles& files_;
  SharedIndex& index_;
  MarkFiles marks_;
  std::set<BlockHash> marked_roots_;  // As last listed. Only DeleteFolders uses it.
  Mutex marks_mutex_;                 // Keeps a rename and its mark together. It is taken first.
  mutable Mutex mutex_;               // Never held during a call to the disk.
  // By root. The roots of adopted folders are unknown, so those share the hash of all zeros.
  std::map<BlockHash, Drop> drops_ KV_GUARDED_BY(mutex_);
  // Pairs of an owner and one of its roots in `drops_`. The disk may lose the files that record
  // this relation before the root's blocks are deleted.
  std::set<std::pair<BlockHash, BlockHash>> owned_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_DROPS_H_
