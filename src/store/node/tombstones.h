// Tombstones: the erasures that one storage node knows of, so that other nodes' copies cannot
// return.
//
// A tombstone is for one block, or for a whole *root*: the hash that groups a client's blocks. It
// covers the blocks that were written until its time (store/node/block_label.h). Of two tombstones
// for one key the later wins, so nodes can exchange them in any order.
//
// Each saved tombstone is a line of DIRECTORY/tombstones. Space behind the file's end is allocated
// in advance, so that lines can be added on a full disk.
// Invariant: it has the latest kMaxCount tombstones of roots, and as many of single blocks. So the
//            many that come from overwritten blocks never displace that of a root.
// Thread:    one.
#ifndef KVASIR_STORE_NODE_TOMBSTONES_H_
#define KVASIR_STORE_NODE_TOMBSTONES_H_

#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "base/clock.h"
#include "base/status.h"
#include "io/disk_calls.h"
#include "io/folder_disk.h"
#include "store/node/node_protocol.h"

namespace kvasir {

// In place of a tombstone's time if there is no tombstone. It is earlier than every write.
inline constexpr TimeUs kNoTombstone = -1;

struct Tombstone {
  // If `key.name` is all zeros, it covers all blocks of `key.root`. That may also be an owner,
  // which stands for several roots (store/root_owners.h).
  NodeKey key;
  TimeUs at = 0;  // Unix time.

  std::string Text() const { return key.Text() + "@" + std::to_string(at); }
  static std::optional<Tombstone> Parse(std::string_view text);
};

class Tombstones {
 public:
  static constexpr size_t kMaxCount = size_t{1} << 18;
  static constexpr size_t kCountPerPage = 256;

  // Reads the tombstones that are saved in `directory`. If that string is empty, they are only in memory.
  // The file is written through `calls`, whose timeout makes Save fail while the disk hangs.
  // The default has no timeout, and writes on the calling thread.
  explicit Tombstones(
      const std::string& directory,
      std::shared_ptr<DiskCalls> calls = std::make_shared<DiskCalls>(/*patience_us=*/0));
  ~Tombstones();

  // The time of the tombstone with exactly this key; kNoTombstone if there is none. For a block, it
  // ignores the tombstones of its root and owners, which NodeBlocks::ErasedAt includes.
  TimeUs TimeOf(const NodeKey& key) const;
  // The tombstone takes effect at once, but is only in memory until Save.
  void Add(const Tombstone& tombstone);
  // Succeeds if all tombstones now survive a restart, or if there is no directory.
  Status Save();
  // Returns Tombstone::Text of the next kCountPerPage tombstones, in the order in which they were
  // added. `cursor` starts at 0, and is advanced past them. An empty result means that no more have
  // been added.
  std::vector<std::string> After(uint64_t* cursor) const;

 private:
  struct Table;

  Status Append();
  Status AppendRows(const std::string& path, uint64_t* last_written, size_t* line_count);
  void Compact();

  const std::shared_ptr<DiskCalls> calls_;
  const FolderDisk disk_;
  const std::string path_;
  const std::unique_ptr<Table> table_;
  size_t line_count_ = 0;      // In the file, with the obsolete lines.
  uint64_t last_number_ = 0;   // Tombstones are numbered as they are added.
  uint64_t saved_number_ = 0;  // The file lacks the tombstones with higher numbers.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_TOMBSTONES_H_
