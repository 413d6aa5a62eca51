// StoreProbes: finds out whether a store has the KV of a choice that may have to give up its memory,
// and keeps Choice::stored up to date.
//
// While the choice runs, a probe asks for the blocks that it has saved so far. Only if a store has them
// is it paused at a block border. It then saves the rest, and a last probe asks for all that its return
// needs. It keeps its memory until then, so a store that is full, slow or dead costs it no KV.
//
// It does no I/O: it adds commands to the plan.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_PROBES_H_
#define KVASIR_ENGINE_STORES_STORE_PROBES_H_

#include <cstddef>
#include <cstdint>
#include <span>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "engine/scheduler/active_request.h"
#include "engine/stores/store_commands.h"
#include "engine/stores/store_saver.h"
#include "kv/kv_cache.h"

namespace kvasir {

class StoreProbes {
 public:
  // The references must outlive it. Its commands are appended to `commands`.
  StoreProbes(size_t store_count, KvCache& kv, StoreSaver& saver, StoreCommands& commands)
      : store_count_(store_count), kv_(kv), saver_(saver), commands_(commands) {}

  // These two may be repeated in every plan. REQUIRES: the choice has a sequence, and may save.
  void AskForEarlierBlocks(Choice& choice, TimeUs now);
  // If no store confirms, the request keeps its memory for good, so it pauses in vain only once.
  // REQUIRES: the choice stands at a block border, and a store has its earlier blocks.
  void SaveAll(Choice& choice, TimeUs now);
  // Call it before the choice's sequence is closed.
  void Forget(Choice& choice);

  // Reads the stores' answers ([store]), and asks those that have finished writing.
  void Advance(std::span<const StoreReplies> replies, TimeUs now);
  bool saving() const;  // A choice waits for the end of SaveAll.
  // How often SaveAll has ended without a store's confirmation.
  uint64_t failed_count() const { return failed_count_; }

 private:
  struct Probe {
    Choice* choice = nullptr;
    uint64_t ticket = 0;
    std::vector<BlockHash> names = {};
    uint32_t border_tokens = 0;  // Where the choice stands, after SaveAll; otherwise 0.
    uint32_t unasked = 0;        // One bit for each store that has not been asked yet.
    uint32_t unanswered = 0;     // One bit for each store whose answer is still awaited.
    TimeUs deadline = kNever;
    TimeUs answered_at = -1;
    // The pause between two saves of missing blocks. Without it, a store that is too small would
    // get them over and over.
    GrowingPause repair_pause{1'000'000, 600'000'000};
  };

  Probe& ProbeOf(Choice& choice);
  void Begin(Probe& probe, TimeUs now);
  void AskStores(Probe& probe, TimeUs now);
  bool HoldsAll(const Probe& probe, std::span<const uint8_t> groups) const;
  void TakeAnswer(Probe& probe, size_t store, const StoreReplies::Found& found, TimeUs now);
  void End(Probe& probe, bool is_held, TimeUs now);

  const size_t store_count_;
  KvCache& kv_;
  StoreSaver& saver_;
  StoreCommands& commands_;
  std::vector<Probe> probes_;
  uint64_t failed_count_ = 0;
  uint64_t next_ticket_ = uint64_t{1} << 60;  // Far from the loader's and the saver's tickets.
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_PROBES_H_
