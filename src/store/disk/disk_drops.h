// DiskDrops: deletes the blocks of dropped roots from the directory of a DiskStore.
//
// A root's folder is renamed first, after which no process finds its blocks. The files are deleted
// later, because that takes long. Clients take turns at that. What fails is tried again. A missing
// folder counts as deleted only if its disk is still mounted.
// Invariant: from its order until its folder is renamed, a root is hidden. Its mark hides it from
//            other processes, which adopt it if this one ends.
// Thread:    any, but only one may call DeleteFolders. Order and the const methods other than
//            IsHidden never wait for the disk. Roots are named as the codec gives them.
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

  // Takes over the marks that the directory has at the start.
  void AdoptEarlierMarks();

  // `client` is as RootOwners::ClientOf. One call of CarryOut must follow.
  void Order(const BlockHash& root, const BlockHash& client);
  // Renames the folders of the root and of the roots that it owns, and calls `on_step` after each.
  // The drop stays unconfirmed until the files of all are deleted.
  void CarryOut(const BlockHash& root, const std::function<void()>& on_step);
  // Takes over the dropped folders of other processes, which may have been killed. If not, both delete.
  void AdoptFolders();
  void DeleteFolders();

  // Nothing under a hidden root may be found or loaded.
  bool IsHidden(const BlockHash& root) const;
  // The same without the marks of other processes.
  bool AwaitsRename(const BlockHash& root) const;
  std::optional<UnconfirmedDrop> Unconfirmed(const BlockHash& root) const;
  size_t count() const;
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
    bool has_failed = false;  // In the running DeleteFolders.
    TimeUs marked_at = 0;     // 0: it has no mark.
  };
  using Turn = std::vector<std::pair<BlockHash, std::string>>;  // Roots, each with a folder.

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
  // By root. Adopted folders are under the empty name.
  std::map<BlockHash, Drop> drops_ KV_GUARDED_BY(mutex_);
  // Owner and root, for roots in `drops_`. The notes on the disk may go before the files do.
  std::set<std::pair<BlockHash, BlockHash>> owned_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_DROPS_H_
