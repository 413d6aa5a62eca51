// StoreAsker: asks the stores what they have of a prompt, and decides how long to wait for them.
//
// A store is awaited for as long as the prompt would take without it: by computing, or with the help
// of a store before it in the list. A store that stays silent for that long is left alone for a
// growing pause, which ends as soon as it answers anything.
//
// It does no I/O: it adds commands to the plan, and gets the replies and the time as arguments.
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_STORE_ASKER_H_
#define KVASIR_ENGINE_STORES_STORE_ASKER_H_

#include <cstddef>
#include <cstdint>
#include <vector>

#include "base/clock.h"
#include "base/growing_pause.h"
#include "engine/stores/store_answers.h"
#include "engine/stores/store_commands.h"
#include "engine/stores/store_prices.h"
#include "kv/prefix_search.h"

namespace kvasir {

// The lookup of one prompt in all stores. Each reply carries the ticket of its question.
struct StoreQuestion {
  StoreAnswers answers;
  uint64_t ticket = 0;  // 0: it was not asked.
  TimeUs asked_at = 0;
  TimeUs deadline = 0;  // Without grace periods.
};

class StoreAsker {
 public:
  // The references must outlive it.
  StoreAsker(StorePrices& prices, StoreCommands& commands)
      : prices_(prices), commands_(commands), silences_(prices.store_count()) {}

  // Asks for the prompt's first `blocks`, of which the first `cached` are not needed.
  // REQUIRES: the question has a ticket.
  void Ask(StoreQuestion& question, const KvPrompt& prompt, uint32_t blocks, uint32_t cached,
           TimeUs now);
  // Call it for every answer, also a late one and one to the saver: each is a sign of life.
  void Hear(size_t store, const StoreReplies::Found& found, TimeUs now);
  // Moves the answer into the question, if the question still waits for it.
  void Take(StoreQuestion& question, size_t store, StoreReplies::Found& found, TimeUs now);
  // Whether it is time to choose among the stores that have answered. It also gives up on each
  // store whose deadline has passed, and begins that store's pause.
  bool HasWaitedEnough(StoreQuestion& question, uint32_t cached, TimeUs now);
  bool IsLeftAlone(size_t store, TimeUs now) const { return silences_[store].pause.Lasts(now); }
  void LeaveAlone(size_t store, TimeUs now) { silences_[store].pause.Begin(now); }

 private:
  struct Silence {
    GrowingPause pause{1'000'000, 60'000'000};
    uint64_t ticket = 0;  // The last question that the store did not answer in time,
    TimeUs asked_at = 0;  // and when that was asked.
  };

  void Measure(size_t store, const StoreReplies::Found& found, TimeUs asked_at, TimeUs now);

  StorePrices& prices_;
  StoreCommands& commands_;
  std::vector<Silence> silences_;  // [store]
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_STORE_ASKER_H_
