// DueStates: decides which checkpoints go to the stores, and when.
//
// A checkpoint is a copy of the recurrent layers' state. It is as large as the KV between two
// regular checkpoints, whose spacing is called the distance. Here a turn is one request of a chat.
// A turn that computes a distance or more saves all its checkpoints as they are taken, and a
// shorter one saves only:
//
//   - those that other chats share, and in the long first prompt of a chat its question and marks;
//   - the one that serves the next turn. If the turns of a chat follow each other within seconds,
//     this one waits until the chat rests, unless much would be lost without it.
//
// While memory is short nothing waits, and a question far beyond the last saved state is saved too.
// The other checkpoints of a chat's last turn are due when the server stops. Those that were saved
// earlier are due again whenever a request uses their prefix, in case a store has lost them.
//
// A row of a batch job saves only the states that other prompts share, and those at its marks.
//
// Thread: engine thread.
#ifndef KVASIR_ENGINE_STORES_DUE_STATES_H_
#define KVASIR_ENGINE_STORES_DUE_STATES_H_

#include <cstdint>
#include <deque>
#include <span>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "engine/scheduler/active_request.h"
#include "engine/scheduler/step_cost.h"
#include "engine/stores/own_blocks.h"
#include "kv/kv_cache.h"

namespace kvasir {

class DueStates {
 public:
  // A chat rests when no turn has followed its last one for so long.
  static constexpr TimeUs kRestUs = 10'000'000;

  struct State {
    uint32_t end = 0;  // It lies after so many blocks.
    StatePlace place = StatePlace::kNone;
    bool saved = false;  // It was due before.
  };
  // Checkpoints of one prefix, in its order.
  struct Prefix {
    BlockHash root;
    std::vector<BlockHash> names;  // At least up to the last state.
    TimeUs used_at = 0;
    std::vector<State> states;
    OwnBlocks own = {};
  };

  // The references must outlive it.
  DueStates(const KvCache& kv, const StepCost& cost) : kv_(kv), cost_(cost) {}

  // StoreSaver calls these four from its methods of the same names. They do nothing if the model
  // has no recurrent layers.
  void Start(const Choice& choice);
  void Fork(const Choice& stem, const Choice& sibling);
  void Continue(const Choice& choice);
  void Stop(const Choice& choice, bool all_states);

  // Call it before each plan.
  void AdvanceTo(TimeUs now);
  // The last turn's checkpoints of all recent chats are due, and from now on every checkpoint is.
  void WithholdNothing();
  // Memory is short: no state for a next turn waits for a while.
  void Hurry();
  void DropRoot(const BlockHash& root);

  // Returns what has become due since the last call.
  std::vector<Prefix> Take() { return std::exchange(due_, {}); }

 private:
  // A running choice.
  struct Turn {
    bool continues = false;       // An earlier turn of its chat is known.
    bool soon = false;            // That turn ended less than kRestUs before this one began.
    uint32_t seen_blocks = 0;     // The checkpoints within so many blocks have been considered.
    std::vector<uint32_t> saved;  // The ends of its prefix at which a state was due.
  };
  // The last turn of a chat.
  struct Chat {
    Prefix prefix;
    std::vector<uint32_t> saved;  // As in Turn.
    TimeUs rests_at = 0;
    bool waits = false;  // The states for its next turn are due when it rests.
  };

  bool Concerns(const Choice& choice) const;
  Turn& TurnOf(const Choice& choice);
  void TakeOver(const Chat& chat, const Choice& choice, Turn* turn);
  Prefix PrefixOf(const Choice& choice, uint32_t after) const;
  bool IsDue(const Choice& choice, const Turn& turn, const State& state) const;
  void AddDue(const Choice& choice, const Prefix& prefix, bool all_states);
  void AddWithheld(Chat& chat, bool all_states);

  const KvCache& kv_;
  const StepCost& cost_;
  std::vector<Turn> turns_;  // [sequence]
  std::deque<Chat> chats_;   // The oldest first.
  std::vector<Prefix> due_;
  TimeUs now_ = 0;
  TimeUs hurries_until_ = 0;  // Memory is short: a chat's state was evicted between quick turns.
  bool withholds_ = true;
};

}  // namespace kvasir

#endif  // KVASIR_ENGINE_STORES_DUE_STATES_H_
