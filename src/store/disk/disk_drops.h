// DiskDrops: deletes the blocks of dropped roots from the directory of a DiskStore.
//
// A root's folder is renamed at once, after which no process finds its blocks. The files are deleted
// later, because that takes long. Clients take turns at that. What fails is tried again.
// Invariant: until its folder is renamed, a root is hidden. Its mark hides it from other processes,
//            which adopt it if this one ends.
// Thread:    any, but only one may call DeleteFolders. Roots are named as the codec gives them.
#ifndef KVASIR_STORE_DISK_DISK_DROPS_H_
#define KVASIR_STORE_DISK_DISK_DROPS_H_

#include <cstddef>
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

  // `client` is as RootOwners::ClientOf. The drop of `owner` stays unconfirmed until the files of
  // `root` are deleted too.
  void Add(const BlockHash& root, const BlockHash& client,
           const std::optional<BlockHash>& owner = std::nullopt);
  // Takes over the dropped folders of other processes, which may have been killed. If not, both delete.
  void AdoptFolders();
  void DeleteFolders();

  // Nothing under a hidden root may be found or loaded.
  bool IsHidden(const BlockHash& root) const;
  std::vector<UnconfirmedDrop> Unconfirmed(const BlockHash& root) const;
  size_t count() const;
  // Why a drop has failed; empty if none has.
  std::string problem() const;

 private:
  // A dropped root whose files are not all deleted yet.
  struct Drop {
    bool renamed = false;
    std::vector<std::string> folders;  // The new names of its folder.
    std::string error;                 // Why the last attempt has failed.
    BlockHash client;
    bool has_failed = false;  // In the running DeleteFolders.
    TimeUs marked_at = 0;     // 0: it has no mark.
  };
  using Turn = std::vector<std::pair<BlockHash, std::string>>;  // Roots, each with a folder.

  void Rename(const BlockHash& root, Drop* drop) KV_REQUIRES(mutex_);
  void AdoptMarks();
  std::map<BlockHash, Turn> NextTurns();
  void Delete(const Turn& turn);

  DiskFiles& files_;
  SharedIndex& index_;
  MarkFiles marks_;
  std::set<BlockHash> marked_roots_;  // As last listed. Only DeleteFolders uses it.
  mutable Mutex mutex_;               // Taken before the index's.
  // By root. Adopted folders are under the empty name.
  std::map<BlockHash, Drop> drops_ KV_GUARDED_BY(mutex_);
  // Owner and root, for roots in `drops_`. The notes on the disk may go before the files do.
  std::set<std::pair<BlockHash, BlockHash>> owned_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_DROPS_H_
