// Tombstones: when roots were cleared and blocks deleted, as far as one node knows.
//
// A tombstone covers the blocks that were written until its time (store/node/block_label.h). Of two
// for one key the later wins, so nodes can exchange them in any order.
// Invariant: it has the latest kMaxCount for roots and as many for blocks, so a gateway's writes
//            displace no clear. With a directory, each is a line of DIRECTORY/tombstones.
// Thread:    one.
#ifndef KVASIR_STORE_NODE_TOMBSTONES_H_
#define KVASIR_STORE_NODE_TOMBSTONES_H_

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "store/node/node_protocol.h"

namespace kvasir {

struct Tombstone {
  NodeKey key;    // With a name of zeros: the whole root, and the roots that it owns.
  TimeUs at = 0;  // Unix time.

  std::string Text() const { return key.Text() + "@" + std::to_string(at); }
  static std::optional<Tombstone> Parse(std::string_view text);
};

class Tombstones {
 public:
  static constexpr size_t kMaxCount = size_t{1} << 18;
  static constexpr size_t kPageCount = 256;

  explicit Tombstones(const std::string& directory);  // Empty: in memory only.

  TimeUs TimeOf(const NodeKey& key) const;  // -1: there is none.
  void Add(const Tombstone& tombstone);
  // The next kPageCount texts that were added after `cursor`, which starts at 0 and is advanced.
  std::vector<std::string> After(uint64_t* cursor) const;

 private:
  bool Insert(const Tombstone& tombstone);
  void Compact();

  const std::string path_;
  size_t line_count_ = 0;
  uint64_t last_number_ = 0;
  std::map<uint64_t, Tombstone> by_number_;
  std::map<NodeKey, uint64_t> numbers_;
  std::set<std::pair<TimeUs, uint64_t>> roots_by_time_, blocks_by_time_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_TOMBSTONES_H_
