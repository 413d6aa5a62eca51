#include "engine/stores/due_states.h"

#include <algorithm>

namespace kvasir {
namespace {

constexpr size_t kMaxRecentChats = 64;
// A state is saved at once if its prompt had so many new tokens, or if computing it again would
// take so long.
constexpr uint32_t kLongTurnTokens = 512;
constexpr double kMaxUnsavedUs = 3e6;
// The state for the next turn lies before the answer's header. If more tokens than this follow it
// in the prompt, the prompt's end is saved too. That bounds what a crash during the answer costs.
constexpr uint32_t kMaxUnsavedHeaderTokens = 48;
// Neighbours in a batch job often share a few more tokens, which are not worth another checkpoint.
constexpr uint32_t kMinRowStateBlocks = 16;
// For this long after a sign that memory is short, the states for next turns are saved at once.
constexpr TimeUs kHurryUs = 60'000'000;

bool ServesNextTurn(const DueStates::State& state) {
  return state.place == StatePlace::kNext || state.place == StatePlace::kTurn;
}

bool HasEnd(std::span<const uint32_t> ends, uint32_t end) {
  return std::find(ends.begin(), ends.end(), end) != ends.end();
}

uint32_t LastEnd(std::span<const uint32_t> ends) {
  return ends.empty() ? 0 : *std::max_element(ends.begin(), ends.end());
}

// Whether the prompt with these block names has the same first `end` blocks as `prefix`.
bool SharesBlocks(std::span<const BlockHash> names, const DueStates::Prefix& prefix, uint32_t end) {
  return end <= names.size() && names[end - 1] == prefix.names[end - 1];
}

// Whether the prompt with these block names is the next turn of the chat that ended with `prefix`.
bool ContinuesChat(std::span<const BlockHash> names, const DueStates::Prefix& prefix) {
  return std::ranges::any_of(prefix.states, [&](const DueStates::State& state) {
    return ServesNextTurn(state) && SharesBlocks(names, prefix, state.end);
  });
}

// Whether a row of a batch job saves this state. A row has no next turn, so only the states that
// other prompts can use are worth it. `saved` are the ends of the earlier states that were due.
bool IsDueInRow(const Choice& row, std::span<const uint32_t> saved, const DueStates::State& state) {
  if (!saved.empty() && state.end < LastEnd(saved) + kMinRowStateBlocks) return false;
  if (state.place == StatePlace::kShared) return true;
  const auto is_here = [&](uint32_t mark) { return mark / kUnitTokens == state.end; };
  return state.end >= kMinRowStateBlocks &&
         (state.end == row.first_computed ||
          std::ranges::any_of(row.request->want.prompt.places.marks, is_here));
}

}  // namespace

bool DueStates::Concerns(const Choice& choice) const {
  const GenerateRequest& want = choice.request->want;
  return kv_.layout().has_states() && want.may_save() && want.prompt.places.continued;
}

DueStates::Turn& DueStates::TurnOf(const Choice& choice) {
  if (Index(choice.kv) >= turns_.size()) turns_.resize(size_t{Index(choice.kv)} + 1);
  return turns_[Index(choice.kv)];
}

// The cached checkpoints that the choice has passed after `after` blocks.
DueStates::Prefix DueStates::PrefixOf(const Choice& choice, uint32_t after) const {
  const GenerateRequest& want = choice.request->want;
  Prefix prefix = {
      want.root, {}, choice.started_at, {}, OwnBlocks::Of(want.marks, kv_.layout().block_tokens)};
  kv_.BlockNames(choice.kv, &prefix.names);
  for (uint32_t end = after + 1; end <= kv_.passed_blocks(choice.kv); ++end) {
    const BlockId slot = kv_.FindState(prefix.root, prefix.names[end - 1]);
    if (slot == kNoBlock) continue;
    prefix.states.push_back({end, kv_.checkpoints()->PlaceOf(choice.kv, end * kUnitTokens, slot)});
  }
  return prefix;
}

// Finds the chat that the choice continues. The states of its prefix that should be in the stores
// already become due again, in case a store has lost them.
void DueStates::Start(const Choice& choice) {
  if (!Concerns(choice)) return;
  Turn& turn = TurnOf(choice);
  turn = {};
  turn.seen_blocks = choice.first_computed;
  if (choice.request->want.background) return;
  const bool is_row = choice.request->want.prompt.places.one_off;
  if (!is_row) {
    const std::span<const BlockHash> names = choice.prompt().names;
    const auto is_continued = [names](const Chat& chat) {
      return ContinuesChat(names, chat.prefix);
    };
    for (const Chat& chat : chats_) {
      if (is_continued(chat)) TakeOver(chat, choice, &turn);
    }
    std::erase_if(chats_, is_continued);
  }
  // A chat that had to be loaded seconds after its last turn shows that memory is short.
  const bool loaded = choice.request->summary.stored_tokens.all() > 0;
  if (turn.soon && loaded) Hurry();
  const uint32_t distance = kv_.layout().checkpoint_distance() / kUnitTokens;
  const uint32_t last_saved = LastEnd(turn.saved);
  const std::vector<uint32_t> saved = std::exchange(turn.saved, {});
  Prefix prefix = PrefixOf(choice, 0);
  for (State& state : prefix.states) {
    const bool placed = state.place != StatePlace::kNone;
    if (is_row) {
      state.saved = IsDueInRow(choice, turn.saved, state);
    } else if (turn.continues) {
      // Earlier turns have saved many states. One in each checkpoint distance is enough.
      const bool first = turn.saved.empty() || turn.saved.back() / distance < state.end / distance;
      state.saved = state.place == StatePlace::kShared || state.end == last_saved ||
                    ((placed || first) && HasEnd(saved, state.end));
    } else {
      state.saved = placed || state.end == choice.first_computed;
    }
    if (state.saved) turn.saved.push_back(state.end);
  }
  // The last saved state may have left the cache. IsDue still measures a possible loss from there.
  if (last_saved > LastEnd(turn.saved)) turn.saved.push_back(last_saved);
  std::erase_if(prefix.states, [](const State& state) { return !state.saved; });
  if (!prefix.states.empty()) due_.push_back(std::move(prefix));
}

// Tells the choice's turn which states the chat's earlier turns have saved.
// REQUIRES: the choice is the next turn of the chat.
void DueStates::TakeOver(const Chat& chat, const Choice& choice, Turn* turn) {
  const std::span<const BlockHash> names = choice.prompt().names;
  const auto shares = [&](uint32_t end) { return SharesBlocks(names, chat.prefix, end); };
  for (const State& state : chat.prefix.states) {
    if (!ServesNextTurn(state) || !shares(state.end)) continue;
    // If the state was evicted while it was withheld, memory is too short for withholding.
    const bool missed = state.end > choice.first_computed && !HasEnd(chat.saved, state.end);
    if (missed && chat.waits) Hurry();
  }
  turn->continues = true;
  turn->soon |= now_ < chat.rests_at;
  for (const uint32_t end : chat.saved) {
    if (end <= choice.first_computed && shares(end)) turn->saved.push_back(end);
  }
}

void DueStates::Fork(const Choice& stem, const Choice& sibling) {
  if (!Concerns(stem)) return;
  // The copy comes first, because TurnOf(sibling) may reallocate turns_.
  Turn turn = TurnOf(stem);
  TurnOf(sibling) = std::move(turn);
}

void DueStates::Continue(const Choice& choice) {
  if (!Concerns(choice)) return;
  const uint32_t passed = kv_.passed_blocks(choice.kv);
  const uint32_t seen = std::exchange(TurnOf(choice).seen_blocks, passed);
  if (passed > seen) AddDue(choice, PrefixOf(choice, seen), /*all_states=*/false);
}

void DueStates::Stop(const Choice& choice, bool all_states) {
  const uint32_t last = kv_.passed_blocks(choice.kv);
  if (!Concerns(choice) || last == 0) return;
  Prefix prefix = PrefixOf(choice, 0);
  std::vector<State>& states = prefix.states;
  // Closing the sequence will leave a checkpoint at its last border.
  if (states.empty() || states.back().end < last) states.push_back({last});
  // If no state was placed for the next turn, the last one has to serve it.
  const bool has_next = std::any_of(states.begin(), states.end(),
                                    [](const State& s) { return s.place == StatePlace::kNext; });
  states.back().place =
      has_next ? std::max(states.back().place, StatePlace::kEnd) : StatePlace::kNext;
  AddDue(choice, prefix, all_states);
  if (choice.request->want.prompt.places.one_off) return;
  // The turn is remembered, so that its withheld states can be saved when the chat rests.
  std::erase_if(states, [](const State& state) { return state.place <= StatePlace::kSpare; });
  const bool of_client = !choice.request->want.background;
  chats_.push_back({std::move(prefix), std::move(TurnOf(choice).saved),
                    of_client ? now_ + kRestUs : 0, /*waits=*/of_client});
  if (chats_.size() <= kMaxRecentChats) return;
  // The oldest chat is forgotten, so its state cannot wait any longer.
  if (chats_.front().waits) AddWithheld(chats_.front(), /*all_states=*/false);
  chats_.pop_front();
}

// Whether a state is saved now. The others are withheld, because the chat's next turn will probably
// replace them. The first rule that applies decides.
bool DueStates::IsDue(const Choice& choice, const Turn& turn, const State& state) const {
  const uint32_t distance = kv_.layout().checkpoint_distance();
  const uint32_t start = choice.first_computed * kUnitTokens;
  const uint32_t prompt = std::max(start, choice.request->summary.prompt_tokens);
  if (state.place == StatePlace::kNone) return false;
  if (choice.request->want.prompt.places.one_off) return IsDueInRow(choice, turn.saved, state);
  // Spare checkpoints count only at multiples of the distance. The others are of doubtful use.
  if (state.place == StatePlace::kSpare && state.end * kUnitTokens % distance != 0) return false;
  const bool ends_prompt = state.place == StatePlace::kEnd && state.end * kUnitTokens < prompt;
  if (ends_prompt && kv_.checkpoints()->has_early_next(choice.kv)) return false;
  // The turn has computed as many bytes of KV as a state has, so it saves its checkpoints at once.
  if (std::max(prompt, kv_.computed(choice.kv)) - start >= distance) return true;
  if (choice.request->want.background) return false;
  const bool is_long = prompt - start >= kLongTurnTokens;
  // Other chats need the state at kShared. The one at kTurn serves the user's next message, and so
  // must outlast a whole round of tool calls, whose states could evict it.
  if (state.place == StatePlace::kShared || state.place == StatePlace::kTurn) return true;
  const uint32_t tokens = state.end * kUnitTokens;
  const uint32_t saved = std::min(tokens, LastEnd(turn.saved) * kUnitTokens);
  const bool hurries = now_ < hurries_until_;
  if (state.place == StatePlace::kQuestion || state.place == StatePlace::kMark) {
    return turn.continues ? hurries && tokens - saved >= kLongTurnTokens : is_long;
  }
  const bool after_long_header =
      ends_prompt && saved < tokens && prompt - saved > kMaxUnsavedHeaderTokens;
  if (!ServesNextTurn(state) && !after_long_header) return false;
  // Only quick, short turns withhold this state, and only if its loss is known to be cheap.
  if (!turn.soon || is_long || hurries) return true;
  const uint32_t unsaved = tokens - saved;
  return unsaved >= distance || !cost_.knows_rate() ||
         cost_.MicrosecondsFor(cost_.Work(unsaved, saved)) >= kMaxUnsavedUs;
}

// Adds to due_ the states of a running choice's prefix that are due for the first time.
void DueStates::AddDue(const Choice& choice, const Prefix& prefix, bool all_states) {
  Turn& turn = TurnOf(choice);
  std::vector<State> states;
  for (const State& state : prefix.states) {
    const bool wanted = (all_states || !withholds_) && state.place > StatePlace::kSpare;
    if (HasEnd(turn.saved, state.end) || !(wanted || IsDue(choice, turn, state))) continue;
    states.push_back(state);
    turn.saved.push_back(state.end);
  }
  if (states.empty()) return;
  due_.push_back({prefix.root, prefix.names, prefix.used_at, std::move(states), prefix.own});
}

// Adds to due_ the unsaved states that serve a chat's next turn, or with `all_states` all those of
// its last turn. States that have left the cache are skipped.
void DueStates::AddWithheld(Chat& chat, bool all_states) {
  const Prefix& prefix = chat.prefix;
  std::vector<State> states;
  for (State state : prefix.states) {
    state.saved = HasEnd(chat.saved, state.end);
    if (!all_states && (state.saved || !ServesNextTurn(state))) continue;
    if (kv_.FindState(prefix.root, prefix.names[state.end - 1]) == kNoBlock) continue;
    states.push_back(state);
    if (!state.saved) chat.saved.push_back(state.end);
  }
  chat.waits = false;
  if (states.empty()) return;
  due_.push_back({prefix.root, prefix.names, prefix.used_at, std::move(states), prefix.own});
}

void DueStates::AdvanceTo(TimeUs now) {
  now_ = now;
  for (Chat& chat : chats_) {
    const bool over = now >= chat.rests_at || now < hurries_until_;
    if (chat.waits && over) AddWithheld(chat, /*all_states=*/false);
  }
}

void DueStates::Hurry() { hurries_until_ = now_ + kHurryUs; }

void DueStates::WithholdNothing() {
  withholds_ = false;
  // The newest first, because a stopping server has little time.
  for (size_t i = chats_.size(); i-- > 0;) AddWithheld(chats_[i], /*all_states=*/true);
}

void DueStates::DropRoot(const BlockHash& root) {
  std::erase_if(chats_, [&](const Chat& chat) {
    return chat.prefix.root == root || chat.prefix.own.root == root;
  });
}

}  // namespace kvasir
