// StoredValues: values of any length in the stores, such as the rows of an image or a response.
//
// A value is cut into pieces of the size of a block of KV group 0, which stores take for blocks under
// its root. So it is sealed, separated by keys, evicted and cleared as KV is, and storage nodes need
// not know about values. The pieces, named by ValuePieceHash, hold these bytes and then zeros:
//
//   offset  bytes
//        0      4  version of this format, 1
//        4      4  length of the value, little endian
//        8         the value
//
// A store may lose any piece, and then lacks the value. Stores in the host's memory are not used.
//
// Invariant: a root and a name always stand for the same bytes; the caller sees to that.
// Thread:    engine thread. It never waits, and has buffers of its own. Each `done` is called once,
//            by a later Advance, DropRoot or Stop.
#ifndef KVASIR_ENGINE_STORES_STORED_VALUES_H_
#define KVASIR_ENGINE_STORES_STORED_VALUES_H_

#include <cstddef>
#include <cstdint>
#include <functional>
#include <list>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "base/clock.h"
#include "kv/block_hash.h"
#include "kv/layout.h"
#include "store/block_store.h"

namespace kvasir {

// The requests that have needed a value: one row of a job, several rows, or any other request.
// Stores take the values of a job's rows by the same rules as their KV (store_saver.h).
enum class ValueUsers : uint8_t { kOneRow, kRows, kOthers };

struct ValueKey {
  BlockHash root;
  BlockHash name;
  // A removable value is kept only in the remote store if there is one, so that its removal holds
  // for all servers.
  bool removable = false;
  ValueUsers users = ValueUsers::kOthers;
};

using StoredValue = std::shared_ptr<const std::string>;

class StoredValues {
 public:
  static constexpr size_t kMaxValueBytes = size_t{1} << 30;
  static constexpr size_t kBuffersBytes = size_t{32} << 20;  // Half of them may hold offers.

  StoredValues(std::vector<BlockStore*> stores, const KvLayout& layout);  // Stores must outlive it.
  ~StoredValues();

  bool has_stores() const { return buffers_ != nullptr; }  // Thread: any.
  bool has_remote_store() const;

  // Offers the value to the stores. `done`, unless it is empty, is told whether one of them has all
  // of it, after a few seconds at the latest.
  void Put(const ValueKey& key, StoredValue value, std::function<void(bool stored)> done,
           TimeUs now);
  // `done` gets null if no store has the value, or if the stores take longer than `patience_us`.
  // Counts as a use.
  void Get(const ValueKey& key, TimeUs patience_us, std::function<void(StoredValue)> done,
           TimeUs now);
  // Tells the stores that a value of this length was used, so that they keep it.
  void Touch(const ValueKey& key, size_t bytes);
  // Deletes a value of this length. A store that is down keeps it until it is evicted or cleared.
  // REQUIRES: its Put has ended.
  void Remove(const ValueKey& key, size_t bytes);
  // Gives up all work under a root, because a client clears it.
  void DropRoot(const BlockHash& root);

  // Takes its own replies out of `replies`, which are by store, and goes on with its work.
  void Advance(std::span<StoreReplies> replies, TimeUs now);
  bool busy() const { return !puts_.empty() || !gets_.empty(); }  // Then call Advance soon.
  // Ends all work as failed.
  void Stop();

  uint64_t unsaved_count() const { return unsaved_count_; }  // Values whose saving was given up.

 private:
  struct Putting;
  struct Getting;

  uint32_t StoresFor(const ValueKey& key) const;
  uint32_t PieceCount(size_t bytes) const;
  void Ask(const ValueKey& key, uint32_t pieces, uint32_t stores, uint64_t ticket);
  bool OfferNext(Putting& put);
  void LoadNext(Getting& get);
  bool Append(Getting& get, std::span<const std::byte> piece) const;
  template <typename Visit>
  void End(const Visit& visit);
  bool Continue(Putting& put, TimeUs now);
  bool Continue(Getting& get, TimeUs now);
  void Take(size_t store, const StoreReplies::Found& found, TimeUs now);
  void Take(const StoreLoad& load, TimeUs now);

  const std::vector<BlockStore*> stores_;
  const size_t piece_bytes_;
  std::shared_ptr<BlockBuffers> buffers_;  // Null without stores.
  std::list<Putting> puts_;
  std::list<Getting> gets_;
  uint64_t next_ticket_;
  uint64_t unsaved_count_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORED_VALUES_H_
