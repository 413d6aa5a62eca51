// DiskFiles: the files in the directory of a DiskStore. It names, reads, writes and lists them.
//
// Each KV block is a file, in the folder of its *root*: the hash that groups the blocks of one
// client, model and salt. An *owner* is a hash that stands for several roots, such as all those of
// an API key. An empty file, called a *note*, records that a root belongs to an owner
// (store/root_owners.h).
//
//   DIRECTORY/lock                     the journal that processes share (disk_journal.h)
//   DIRECTORY/folder-id                tells the directory from an empty mount point
//   DIRECTORY/<root>/<block>           a block
//   DIRECTORY/<root>/writing-<...>     a block that is not complete yet
//   DIRECTORY/dropped-<...>            the folder of a cleared root, while it is being deleted
//   DIRECTORY/owner-<owner>/of-<root>  a note
//
// Hashes are in hexadecimal, and in their *stored* form, which BlockCodec derives with the store
// key. A file gets its final name when it is complete, so complete files survive a crash of the
// process. Its modification time is the block's *stamp*: the Unix time of its last use, which
// orders evictions.
// Thread: any. Only disk, directory, FolderOf and NewDroppedFolder never wait for the file system.
#ifndef KVASIR_STORE_DISK_DISK_FILES_H_
#define KVASIR_STORE_DISK_DISK_FILES_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <functional>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "io/folder_disk.h"
#include "store/disk/disk_index.h"

namespace kvasir {

class DiskFiles {
 public:
  using Entry = DiskIndex::Entry;

  explicit DiskFiles(const std::string& directory) : DiskFiles(FolderDisk::Of(directory)) {}
  explicit DiskFiles(FolderDisk disk) : disk_(std::move(disk)) {}

  const FolderDisk& disk() const { return disk_; }
  const std::string& directory() const { return directory_; }
  std::string FolderOf(const BlockHash& stored_root) const;
  // Returns an unused path to which the folder of a cleared root can be renamed.
  std::string NewDroppedFolder();

  // An Entry's `root` and `name` say which file is meant. Only SetStamp and Write read its `stamp`.
  bool Exists(const Entry& block) const;
  // Unlike !Exists, this is false if the folder is unreadable or its disk is unmounted.
  bool IsGone(const Entry& block) const;
  // Reports no failure; IsGone tells whether it has worked.
  void Remove(const Entry& block) const;
  // Sets the file's modification time to `block.stamp`. A failure is ignored.
  void SetStamp(const Entry& block) const;
  // Fills `start` with the first bytes of a block's file, through the page cache. Returns false if
  // the file is shorter, missing or unreadable.
  bool ReadStart(const Entry& block, std::span<std::byte> start) const;
  // Calls `test` with the names of the root's blocks until it returns true, and returns whether it
  // has. An unreadable folder counts as empty.
  bool AnyBlock(const BlockHash& stored_root,
                const std::function<bool(const BlockHash&)>& test) const;
  // Reads until `pages` is full or the file ends. Returns the number of bytes, or nullopt if the
  // file is missing or unreadable. Read and Write use O_DIRECT, so `pages` should be whole, aligned
  // pages. Otherwise this object uses the page cache from then on.
  std::optional<size_t> Read(const Entry& block, std::span<std::byte> pages);
  // Writes a block, and returns 0 or the errno. It creates the root's folder if that is missing. If
  // `evicted` is given, it reuses that block's file, which is twice as fast as deleting one file
  // and creating another. The evicted block is gone even if the write fails.
  int Write(const Entry& block, std::span<const std::byte> pages,
            const std::optional<Entry>& evicted);

  // A writer calls MakeFolder, then NoteOwner for each owner, and then Write, so that a clear finds
  // the block as soon as it exists.
  void MakeFolder(const BlockHash& stored_root) const;
  // Writes the note that the root has this owner, and returns 0 or the errno. If the root has no
  // folder, it writes nothing and returns 0.
  int NoteOwner(const BlockHash& stored_root, const BlockHash& stored_owner) const;
  // Returns the roots that are noted for the owner. It ignores errors, so roots may be missing.
  std::vector<BlockHash> RootsOf(const BlockHash& stored_owner) const;
  // Appends those roots to `roots`. Returns 0, or the errno if some may be missing. That is ENODEV
  // if the disk is unmounted.
  int ListRootsOf(const BlockHash& stored_owner, std::vector<BlockHash>* roots) const;
  std::map<BlockHash, std::vector<BlockHash>> OwnersByRoot() const;
  // Those of `roots` that have too few notes for every clear to find them (IsOwnerless in
  // store/root_owners.h). It lists all notes.
  std::vector<BlockHash> OwnerlessAmong(std::vector<BlockHash> roots) const;
  // The ownerless roots that have blocks.
  std::vector<BlockHash> OwnerlessRoots() const;
  // Names the model of a root that has a folder. The name is an extended attribute of the folder, so
  // it goes with the blocks. Some file systems keep none.
  void NoteModel(const BlockHash& stored_root, const std::string& model) const;
  std::optional<std::string> ModelOf(const BlockHash& stored_root) const;
  // The roots that have a folder.
  std::vector<BlockHash> Roots() const;
  // Removes empty folders, and the notes of roots without a folder. Returns how many roots are left.
  // To save time, it skips the folders of the roots for which `has_blocks` is true.
  size_t Tidy(const std::function<bool(const BlockHash&)>& has_blocks = nullptr) const;

  // Adds all blocks to `index`, and deletes unfinished files that are too old to have a writer.
  // With `alone` set, no process is writing here, so it deletes all unfinished files.
  void List(bool alone, DiskIndex* index) const;
  // Returns the paths of the renamed folders of cleared roots, including those of other processes.
  std::set<std::string> DroppedFolders() const;

 private:
  std::string PathOf(const Entry& block) const;
  std::string NotesFolderOf(const BlockHash& stored_owner) const;
  std::string NotePath(const BlockHash& stored_root, const BlockHash& stored_owner) const;
  bool HasFolder(const BlockHash& stored_root) const;

  const FolderDisk disk_;
  const std::string directory_ = disk_.path;
  std::atomic<bool> direct_{true};  // Until the file system refuses O_DIRECT.
  std::atomic<uint64_t> next_dropped_{1};
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_FILES_H_
