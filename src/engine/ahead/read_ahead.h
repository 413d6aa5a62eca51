// ReadAhead: which predicted prompt an idle engine computes, and whether that was of use.
//
// The rules:
//
// - The newest prediction goes first. At most four wait, for five minutes.
// - One of which the cache lacks less than two blocks is dropped.
// - It never takes the blocks of a pin. Without stores it takes only free blocks, and those of the
//   turn that it replaces.
// - A client whose predictions keep missing gets none computed, until one of them would have hit.
//
// The scheduler runs one at a time as a background request, and stops it for any other request.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_AHEAD_READ_AHEAD_H_
#define KVASIR_ENGINE_AHEAD_READ_AHEAD_H_

#include <cstdint>
#include <deque>
#include <optional>

#include "base/clock.h"
#include "kv/kv_cache.h"
#include "request/request.h"
#include "request/scheduler_counters.h"

namespace kvasir {

class ReadAhead {
 public:
  // The references must outlive it.
  ReadAhead(KvCache& kv, bool has_stores, ReadAheadCounters& counters)
      : kv_(kv), has_stores_(has_stores), counters_(counters) {}

  void Add(Prediction prediction, TimeUs now);
  // Forgets the predictions under a root. REQUIRES: none runs.
  void DropRoot(const BlockHash& root);
  // Compares a client's request with the predictions. REQUIRES: none runs.
  void NoteRequest(const GenerateRequest& request);
  // A client's request has ended. Its next one may follow at once, so nothing starts for a moment.
  void Rest(TimeUs now);

  // The engine ends, so nothing starts any more.
  void Close() { rests_until_ = kNever; }

  // The request to run now. REQUIRES: none runs.
  std::optional<GenerateRequest> Start(TimeUs now);
  std::optional<RequestId> running() const { return running_; }
  // Whether the running request may take the memory for `rows` more tokens.
  bool HasRoomFor(uint32_t rows) const;
  // It has computed the tokens from `begin` to `end`.
  void Count(uint32_t begin, uint32_t end);
  // It has stopped. If it was only interrupted, Start returns it again.
  void Stop(bool interrupted);

  // When Start should be called next, if the engine stays idle.
  TimeUs NextWakeUp() const { return waiting_.empty() ? kNever : rests_until_; }

 private:
  struct Waiting {
    Prediction prediction;
    TimeUs expires_at = 0;
  };
  // What is kept of a prediction until a request hits it.
  struct Record {
    RequestId id{};
    BlockHash root;  // GenerateRequest::own_root.
    uint64_t client = 0;
    uint32_t tokens = 0;
    uint32_t block = 0;  // A request that has `name` at this index is a hit.
    BlockHash name;
    uint32_t begin = 0;  // The tokens from here to `end` were computed.
    uint32_t end = 0;
    uint32_t doubt = 0;  // How much it counts against its client.
  };

  Record* RecordOf(RequestId id);
  bool IsWorthComputing(const GenerateRequest& request) const;
  bool KeepsMissing(const Prediction& prediction) const;
  void TakeHit(Record hit, const GenerateRequest& request);
  void EvictReplacedTurn(Prediction& prediction);

  KvCache& kv_;
  const bool has_stores_;
  ReadAheadCounters& counters_;
  std::deque<Waiting> waiting_;  // With the one that runs. Oldest first, like the records.
  std::deque<Record> records_;
  TimeUs rests_until_ = 0;
  std::optional<RequestId> running_;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_AHEAD_READ_AHEAD_H_
