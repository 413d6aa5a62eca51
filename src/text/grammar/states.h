// GrammarStates: the states that matchers of one grammar have come to, and what follows each.
//
// A text may be read in several ways at once. Each reading is a place in the program and a stack of
// frames: what the called rules, counted repetitions and lists around that place return to. A state
// is the set of all readings that are still possible. States, frames and steps are computed when they are
// first needed, and are then found by number, so that following a byte costs one look-up.
//
// Masks are remembered by rule and not by state. The walk over the tokens' tree begins with the
// readings of one rule, with an unknown caller below. Where a token leaves the rule, the walk
// notes that place of the tree. For a given state only those places are walked again, with the
// callers that it has. So all strings of a schema share one mask, and few tokens have a quote in
// the middle.
//
// Bounds: a step that would need more than kMaxReadings readings leads nowhere, and so does a call
//         beyond kMaxDepth frames. If a mask needs more than kMaxWork, kMaxParts or kMaxWalks, only
//         the shortest of the tokens not yet examined are allowed. This depends only on the grammar
//         and the vocabulary, not on what was computed before. When full(), the owner starts again
//         with an empty object.
// Thread: one at a time.
// Source: Dong et al. 2024, "XGrammar", arXiv:2411.15100, for masks by rule.
#ifndef KVASIR_TEXT_GRAMMAR_STATES_H_
#define KVASIR_TEXT_GRAMMAR_STATES_H_

#include <cstddef>
#include <cstdint>
#include <optional>
#include <span>
#include <unordered_map>
#include <unordered_set>
#include <vector>

#include "text/grammar/program.h"
#include "text/tokenizer/token_trie.h"

namespace kvasir {

class GrammarStates {
 public:
  static constexpr uint32_t kDead = 0;  // The state without readings.
  static constexpr size_t kMaxReadings = 4096;
  static constexpr size_t kMaxFollowed = 4 * kMaxReadings;  // Places passed on the way to them.
  static constexpr uint32_t kMaxDepth = 256;
  static constexpr size_t kMaxBytes = size_t{16} << 20;
  // While all objects of the process together have more than kMaxTotalBytes, each may have kFewBytes.
  static constexpr size_t kMaxTotalBytes = size_t{128} << 20;
  static constexpr size_t kFewBytes = size_t{2} << 20;
  // The most places that the walk for one mask may follow. Each step counts once.
  static constexpr size_t kMaxWork = 100'000;
  static constexpr size_t kMaxParts = 32;  // Rules that a text may be in at once.
  static constexpr size_t kMaxWalks = 4;   // Over the whole tree, for all parts of a mask together.

  // Both must outlive it. `trie` may be nullptr; then there are no masks.
  GrammarStates(const GrammarProgram& program, const TokenTrie* trie);
  GrammarStates(const GrammarStates&) = delete;
  GrammarStates& operator=(const GrammarStates&) = delete;
  ~GrammarStates();

  uint32_t start() const { return start_; }
  uint32_t Next(uint32_t state, uint8_t byte) {
    const Step& step = StepOf(state, byte);
    return step.next != kUnknown ? step.next : Compute(state, byte);
  }
  bool can_end(uint32_t state) const { return flags_[state] & kEnds; }
  bool can_continue(uint32_t state) const { return flags_[state] & kReads; }
  // Adds the tokens that may follow.
  void Allow(uint32_t state, std::span<uint64_t> mask);
  // The token that follows, if only one may.
  std::optional<uint32_t> OnlyToken(uint32_t state);

  // Converts a state of `other` to a state of this object. REQUIRES: both have the same program.
  uint32_t Import(const GrammarStates& other, uint32_t state);
  bool full() const;
  size_t bytes() const { return bytes_; }
  // Whether a limit has ever left out a reading or a token.
  bool limited() const { return limited_; }
  // Places that were followed since construction: a measure of time that repeats exactly.
  size_t effort() const { return effort_; }
  const TokenTrie* trie() const { return trie_; }

 private:
  static constexpr uint32_t kUnknown = UINT32_MAX;
  static constexpr uint32_t kRootFrame = 0;       // Below the whole text.
  static constexpr uint32_t kAnyCallerFrame = 1;  // Below the readings of a single rule.

  // What a rule returns to, or a repetition, a list or a count that is under way.
  struct Frame {
    uint32_t at;        // The kCall, kRepeat, kList or kCount instruction.
    uint32_t min, max;  // How often a repetition may still occur, this time included.
    uint32_t below;
    uint32_t seen = 0;  // For a list: the members that it has had, as an index in seen_.
    friend bool operator==(const Frame&, const Frame&) = default;
  };
  struct FrameFacts {
    Frame frame;
    uint32_t depth;
    uint32_t caller;            // The nearest frame of a call from here down.
    uint32_t local = kUnknown;  // The same repetitions, above kAnyCallerFrame.
    uint32_t after = kUnknown;  // The state after the return to this call.
  };
  struct Reading {
    uint32_t at;  // A kBytes instruction.
    uint32_t frame;
    friend auto operator<=>(const Reading&, const Reading&) = default;
  };
  struct Part {      // Readings of one rule, which one or more callers have alike.
    uint32_t local;  // The state of the same readings above kAnyCallerFrame.
    uint32_t after;  // The state after the return to any of these callers.
  };
  enum Flags : uint8_t {
    kReads = 1,   // There are readings.
    kEnds = 2,    // The whole text may end here.
    kLeaves = 4,  // The rule may end here, and its caller is unknown.
  };
  struct State {
    std::vector<Reading> readings;  // Sorted.
    std::vector<Part> parts;        // Empty: not known yet.
  };
  // The tokens that may follow whatever the caller is, and the nodes where tokens leave the rule.
  struct LocalMask {
    std::vector<uint64_t> tokens;
    std::vector<uint32_t> exits;
    size_t walked = 0;  // How much work it was: nodes of the tree, and places followed there.
    size_t behind = 0;  // How many nodes are behind the exits.
  };
  struct Step {
    uint32_t next = kUnknown;  // The state that it leads to; kUnknown: not computed yet.
    uint32_t work = 0;         // Places that it follows.
    uint32_t last_walk = 0;    // The last walk that took it.
  };
  struct HashOfFrame {
    size_t operator()(const Frame& frame) const;
  };

  Step& StepOf(uint32_t state, uint8_t byte) {
    return steps_[state * program_.class_count + program_.class_of[byte]];
  }
  void AddBytes(size_t bytes);
  uint32_t Compute(uint32_t state, uint8_t byte);
  void Follow(uint32_t at, uint32_t frame);
  void FollowOne(uint32_t at, uint32_t frame);
  void Return(uint32_t frame);
  void Repeat(uint32_t at, uint32_t min, uint32_t max, uint32_t below, bool first);
  template <typename Visit>
  bool VisitNextMembers(const Frame& list, const Visit& visit) const;
  void Pick(uint32_t frame, bool may_end);
  void Mark(uint32_t at, uint32_t frame);
  uint32_t IdOfSeen(const std::vector<bool>& seen);
  void Enter(uint32_t at, const Frame& frame);
  uint32_t Finish();
  uint32_t Push(const Frame& frame);
  uint32_t LocalFrame(uint32_t frame);
  uint32_t After(std::span<const uint32_t> callers);
  const std::vector<Part>& PartsOf(uint32_t state);
  const LocalMask& LocalMaskOf(uint32_t local);
  const LocalMask& ExitMaskOf(Part part);
  bool TakesTooLong(const std::vector<Part>& parts);
  // Walks the subtree of `node`, starting in `state`, as long as `visit` returns true.
  template <typename Visit>
  void Walk(uint32_t node, uint32_t state, const Visit& visit);
  void BeginWork();
  void AddExits(const LocalMask& local, uint32_t after, std::span<uint64_t> mask);
  void AddTokens(uint32_t node, std::span<uint64_t> mask) const;
  uint32_t ImportFrame(const GrammarStates& other, uint32_t frame);

  const GrammarProgram& program_;
  const TokenTrie* trie_;
  uint32_t start_ = 0;
  std::vector<State> states_;
  // Indexed by state. Stored separately because the walk over the tokens reads nothing else.
  std::vector<uint8_t> flags_;
  std::vector<Step> steps_;  // [state][class]
  uint32_t walk_ = 0;
  size_t work_ = 0;                                        // Places followed in this walk.
  size_t visited_ = 0;                                     // Nodes visited in this walk.
  std::unordered_multimap<uint64_t, uint32_t> state_ids_;  // By hash.
  std::vector<FrameFacts> frames_;
  std::unordered_map<Frame, uint32_t, HashOfFrame> frame_ids_;
  std::vector<std::vector<bool>> seen_ = {{}};  // Each has a flag for each member of a list.
  std::unordered_map<std::vector<bool>, uint32_t> seen_ids_;
  std::unordered_map<uint32_t, LocalMask> masks_;  // By local state.
  // Tokens that leave a rule with many exits, by local state and the state behind the rule.
  std::unordered_map<uint64_t, LocalMask> exit_masks_;
  size_t bytes_ = 0;
  size_t effort_ = 0;
  bool limited_ = false;
  // The state that is being put together:
  std::vector<Reading> readings_;
  uint8_t new_flags_ = 0;
  std::vector<Reading> to_follow_;
  std::unordered_set<uint64_t> followed_;  // Places and frames.
};

}  // namespace kvasir

#endif  // KVASIR_TEXT_GRAMMAR_STATES_H_
