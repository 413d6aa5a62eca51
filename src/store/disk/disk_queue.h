// DiskQueue: the work that waits for the threads of a DiskStore, and the order in which it starts.
//
// The order is: deletions, searches, lookups, loads, and last writes, because no request waits for
// a write. The blocks of a load are separate jobs, so that several threads read them at once.
// A *search* looks for KV that a clear may have missed. It lists the whole directory, so only one
// thread searches at a time, and all searches that have waited share one listing.
// Thread: one at a time; it is the queue of a StoreMailbox.
#ifndef KVASIR_STORE_DISK_DISK_QUEUE_H_
#define KVASIR_STORE_DISK_DISK_QUEUE_H_

#include <cstddef>
#include <deque>
#include <functional>
#include <memory>
#include <optional>
#include <utility>
#include <variant>
#include <vector>

#include "store/block_store.h"

namespace kvasir {

class DiskQueue {
 public:
  // A load whose blocks several threads read. Only the queue uses the counts.
  struct Reading {
    StoreLoad load;
    size_t started = 0;  // Blocks that were handed to a thread.
    size_t ended = 0;    // Blocks for which EndRead was called.
  };
  struct BlockRead {
    std::shared_ptr<Reading> reading;
    size_t block = 0;     // Index in `reading->load.blocks`.
    bool wanted = false;  // False: an earlier block is missing, so this one need not be read.
  };
  struct Writing {
    StoreOffer offer;
    bool dropped = false;  // DropRoot has come meanwhile. Only the queue uses it.
  };
  // Any other short read of the disk, which is queued with the lookups.
  using Question = std::function<void()>;
  struct Search {
    std::weak_ptr<OwnerlessSearch> awaited;  // Gets the result. It expires if the caller gives up.
    // Computes the result from the listing: the roots whose owner is unknown (store/root_owners.h).
    std::function<bool(const std::vector<BlockHash>& ownerless_roots)> finds_some;
  };
  using Searches = std::vector<Search>;
  using Job =
      std::variant<StoreErase, StoreFind, Question, Searches, BlockRead, std::shared_ptr<Writing>>;

  void Add(StoreErase erase) { erases_.push_back(std::move(erase)); }
  // A lookup with the ticket 0 only marks blocks as used, and is discarded if many lookups wait.
  void Add(StoreFind find);
  void Add(Question question) { finds_.emplace_back(std::move(question)); }
  void Add(Search search);
  void Add(StoreLoad load);
  void Add(StoreOffer offer);
  // Takes the next job; nullopt if none can start now. At most two writes run at once, which leaves
  // the other threads for loads.
  std::optional<Job> Next();
  // Whether it has jobs that must be done even if the store is closing.
  bool MustFinish() const { return !offers_.empty() || !erases_.empty(); }

  // No write starts before this call.
  void AllowWrites() { writes_allowed_ = true; }
  // Each job of the types Searches, BlockRead and Writing must end with one of the next three
  // calls, even a BlockRead that is not `wanted`. EndSearches and EndWrite may let another job
  // start.
  void EndSearches() { is_searching_ = false; }
  // `read` says whether the block is now in its buffer. Returns the load, with `loaded` set, if
  // this was the last of its blocks to end.
  std::optional<StoreLoad> EndRead(const BlockRead& job, bool read);
  // Returns whether DropRoot was called for the block while it was written. The caller must then
  // not keep the block.
  bool EndWrite(const std::shared_ptr<Writing>& writing);
  // Cancels the waiting writes under a root, the hash that groups a client's blocks. For the writes
  // that have started, EndWrite will return true. `root` is as in StoreOffer, and not in its stored
  // form.
  void DropRoot(const BlockHash& root);
  // Cancels the waiting writes of one block. Returns true if a write of it is running, which cannot
  // be cancelled.
  bool Cancel(const BlockHash& name);

 private:
  bool writes_allowed_ = false;
  bool is_searching_ = false;
  std::deque<StoreErase> erases_;
  Searches searches_;
  std::deque<Job> finds_;
  std::deque<std::shared_ptr<Reading>> readings_;
  std::deque<StoreOffer> offers_;
  std::vector<std::shared_ptr<Writing>> writings_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_DISK_DISK_QUEUE_H_
