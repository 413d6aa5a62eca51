// DiskQueue: the work that waits for the threads of a DiskStore, and the order in which it starts.
//
// Deletions go first, then questions, loads, and writes, for which no request waits. The blocks of a
// load are separate jobs, so that several threads read them at once. Searches list the whole
// directory, so they get one thread, and those that have waited share a listing.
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
    size_t started = 0;
    size_t ended = 0;
  };
  struct BlockRead {
    std::shared_ptr<Reading> reading;
    size_t block = 0;
    bool wanted = false;  // Blocks after a missing one are of no use.
  };
  struct Writing {
    StoreOffer offer;
    bool dropped = false;  // Only the queue uses it.
  };
  using Question = std::function<void()>;
  struct Search {
    std::weak_ptr<OwnerlessSearch> awaited;
    std::function<bool(const std::vector<BlockHash>& ownerless_roots)> finds_some;
  };
  using Searches = std::vector<Search>;
  using Job =
      std::variant<StoreErase, StoreFind, Question, Searches, BlockRead, std::shared_ptr<Writing>>;

  void Add(StoreErase erase) { erases_.push_back(std::move(erase)); }
  void Add(StoreFind find);
  void Add(Question question) { finds_.emplace_back(std::move(question)); }
  void Add(Search search);
  void Add(StoreLoad load);
  void Add(StoreOffer offer);
  std::optional<Job> Next();
  bool MustFinish() const { return !offers_.empty() || !erases_.empty(); }

  // No write starts before this call.
  void AllowWrites() { writes_allowed_ = true; }
  void EndSearches() { is_searching_ = false; }
  // Returns the load, with `loaded` set, when its last block has ended.
  std::optional<StoreLoad> EndRead(const BlockRead& job, bool read);
  // Returns whether the block's root was dropped while it was written.
  bool EndWrite(const std::shared_ptr<Writing>& writing);
  // Removes the root's offers, and marks those that are being written.
  void DropRoot(const BlockHash& root);
  // Removes the block's offers. True if it is being written.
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
