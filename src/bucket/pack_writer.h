// PackWriter: collects offered blocks into packs, uploads them, and renews old ones.
//
// Blocks are copied into staging memory, so that the engine's scarce buffers are free at once. When
// that memory is full, a pack keeps the engine's buffers, which slows the offers down. A pack is
// uploaded when its run is complete, when it has not grown for ten seconds, or after a flush.
// The end of a run that an earlier pack has begun waits too, and so does a merged run. Packs that
// wait join their root's next batch, so a turn of a chat needs only one.
//
// Invariant: the note of a root's owners is written or seen before each batch of its packs, because
//            another server's clear may have deleted it. It is checked again after the batch
//            (bucket_sweeper.h), unless that joins listed packs: a chat's turn pays only one request.
//            Some providers allow one write a second to a key, so a note that was just written, or
//            whose write is throttled, is only read.
// Thread:    the store's.
#ifndef KVASIR_BUCKET_PACK_WRITER_H_
#define KVASIR_BUCKET_PACK_WRITER_H_

#include <atomic>
#include <cstddef>
#include <deque>
#include <functional>
#include <list>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "base/lru_cache.h"
#include "bucket/pack_index.h"
#include "bucket/s3_client.h"
#include "store/block_buffers.h"
#include "store/block_codec.h"
#include "store/block_store.h"
#include "store/root_owners.h"
#include "store/threaded_store.h"

namespace kvasir {

class PackWriter {
 public:
  struct Options {
    std::shared_ptr<BlockBuffers> staging;
    std::shared_ptr<const RootOwners> owners;
  };

  // The references must outlive it. Nothing is written under a root that `store` is dropping.
  PackWriter(Options options, ThreadedStore& store, S3Client& client, PackIndex& index,
             const BlockCodec& codec, StoreNumbers& totals);

  void Add(StoreOffer offer, TimeUs now);
  // The open packs go as soon as their offers pause.
  void Flush();
  // Blocks of the root were found. Notes its owners if they are new, and renews `old_packs`.
  void NoteUse(const BlockHash& root, const std::optional<BlockHash>& member,
               const std::vector<std::string>& old_packs);
  // Starts the uploads that are due, and discards the open packs of dropped roots.
  void Work(TimeUs now);

  TimeUs NextDue() const;
  bool idle() const { return open_.empty() && request_count_ == 0; }
  // OK once every renewal that has failed has been repeated with success.
  const Status& renewal_failure() const { return renewal_failure_; }

 private:
  struct Staged {
    BlockHash root;
    std::optional<BlockHash> member;  // As in StoreOffer. Each member has a note of its own.
    Pack pack;
    std::vector<BlockBuffer> blocks = {};
    std::vector<std::shared_ptr<std::atomic<bool>>> receipts = {};
    bool borrows = false;  // It has buffers of the engine.
    TimeUs grown_at = 0;
    TimeUs due_at = 0;
  };
  // The packs of one root and member that are uploaded together.
  struct Batch {
    BlockHash root;
    std::optional<BlockHash> member;
    std::vector<std::shared_ptr<Staged>> packs;  // Those that fail leave it.
    size_t upload_count = 0;                     // In flight.
    bool joins_packs = false;
  };
  struct NoteCheck {
    BlockHash root;
    std::string key;
    bool follows_packs = false;  // Then no clear cancels it.
    std::function<void(bool is_there)> done;
  };

  std::string NoteKey(const BlockHash& root, const std::optional<BlockHash>& member) const;
  void AfterNote(const BlockHash& root, const std::optional<BlockHash>& member,
                 std::function<void(bool may_write)> then);
  void CheckNote(const NoteCheck& check);
  void WriteNote(const NoteCheck& check, bool is_missing);
  void ReadNote(const NoteCheck& check);
  void Renew(const BlockHash& root, const std::string& key, bool is_repeated);
  void Send(const BlockHash& root, S3Request request, std::function<void(const S3Reply&)> done,
            bool outlasts_clear = false);
  void BeginBatch(const std::shared_ptr<Batch>& batch);
  void Upload(const std::shared_ptr<Staged>& staged, const std::shared_ptr<Batch>& batch);
  void EndBatch(const std::shared_ptr<Batch>& batch);
  void Discard(const Staged& staged);
  void End(const Staged& staged, bool is_saved);

  const Options options_;
  ThreadedStore& store_;
  S3Client& client_;
  PackIndex& index_;
  const BlockCodec& codec_;
  StoreNumbers& totals_;
  std::list<std::shared_ptr<Staged>> open_;                                    // The oldest first.
  size_t request_count_ = 0;                                                   // In flight.
  std::map<std::string, std::vector<std::function<void(bool)>>> after_notes_;  // By note.
  LruCache<std::string, TimeUs> written_notes_{4096};
  std::deque<std::pair<BlockHash, std::string>> failed_renewals_;  // Roots and keys.
  Status renewal_failure_;
  bool repeats_renewal_ = false;  // One at a time.
  GrowingPause renewal_pause_{1'000'000, 30'000'000};
};

}  // namespace kvasir

#endif  // KVASIR_BUCKET_PACK_WRITER_H_
