#include "text/grammar/states.h"

#include <algorithm>
#include <array>
#include <atomic>
#include <map>
#include <utility>

#include "base/check.h"
#include "base/rng.h"

namespace kvasir {
namespace {

using Op = GrammarInstruction::Op;

// If more repetitions than this are left, their exact number makes no difference to any token.
constexpr uint32_t kFar = TokenTrie::kMaxTokenBytes + 1;

// Comparing a byte with so many readings counts as following one place, which needs a hash table.
constexpr size_t kComparisonsPerPlace = 16;

// With more exits than this, what lies behind them is remembered.
constexpr size_t kManyExits = 50;

// The bytes of all GrammarStates. It decides when they forget, never what they allow.
std::atomic<size_t> total_state_bytes = 0;

uint32_t OneLess(uint32_t count) {
  return count == 0 || count == GrammarProgram::kUnlimited ? count : count - 1;
}

uint64_t Join(uint32_t a, uint32_t b) { return (uint64_t{a} << 32) | b; }

// This is most of the time of a remembered mask, so it has no bounds checks.
void UniteMasks(const uint64_t* from, uint64_t* into, size_t word_count) {
#pragma GCC unroll 8
  for (size_t i = 0; i < word_count; ++i) into[i] |= from[i];
}

}  // namespace

size_t GrammarStates::HashOfFrame::operator()(const Frame& frame) const {
  return Mix64(Mix64(Mix64(Join(frame.at, frame.below)) ^ frame.seen) ^ Join(frame.min, frame.max));
}

GrammarStates::GrammarStates(const GrammarProgram& program, const TokenTrie* trie)
    : program_(program), trie_(trie) {
  frames_.push_back({{}, 0, kRootFrame});
  frames_.push_back({{}, 0, kAnyCallerFrame});
  KV_CHECK_EQ(Finish(), kDead);
  Follow(program.start, kRootFrame);
  start_ = Finish();
}

GrammarStates::~GrammarStates() { total_state_bytes -= bytes_; }

void GrammarStates::AddBytes(size_t bytes) {
  bytes_ += bytes;
  total_state_bytes += bytes;
}

bool GrammarStates::full() const {
  return bytes_ > (total_state_bytes > kMaxTotalBytes ? kFewBytes : kMaxBytes);
}

uint32_t GrammarStates::Push(const Frame& frame) {
  const auto [found, is_new] = frame_ids_.emplace(frame, static_cast<uint32_t>(frames_.size()));
  if (!is_new) return found->second;
  const FrameFacts& below = frames_[frame.below];
  const bool is_call = program_.code[frame.at].op == Op::kCall;
  frames_.push_back({frame, below.depth + 1, is_call ? found->second : below.caller});
  AddBytes(100);
  return found->second;
}

// From `at`, follows what reads nothing, and adds the first kBytes instructions to readings_.
void GrammarStates::Follow(uint32_t at, uint32_t frame) {
  to_follow_.push_back({at, frame});
  while (!to_follow_.empty()) {
    const Reading next = to_follow_.back();
    to_follow_.pop_back();
    if (followed_.size() > kMaxFollowed) continue;  // Finish gives up.
    if (followed_.insert(Join(next.at, next.frame)).second) FollowOne(next.at, next.frame);
  }
}

void GrammarStates::FollowOne(uint32_t at, uint32_t frame) {
  const GrammarInstruction& instruction = program_.code[at];
  switch (instruction.op) {
    case Op::kBytes:
      readings_.push_back({at, frame});
      return;
    case Op::kSplit:
      to_follow_.push_back({instruction.other, frame});
      to_follow_.push_back({instruction.next, frame});
      return;
    case Op::kCall: {
      // A call at a rule's end needs no frame, so recursion there is not limited.
      const bool last = program_.code[instruction.next].op == Op::kReturn;
      const bool counts = program_.code[frames_[frame].frame.at].op == Op::kCount;
      if (last && (frames_[frame].caller == frame || counts)) {
        return to_follow_.push_back({instruction.other, frame});
      }
      return Enter(instruction.other, {at, 0, 0, frame});
    }
    case Op::kList: {
      const uint32_t none = IdOfSeen(std::vector<bool>(program_.lists[instruction.other].size()));
      return Pick(Push({at, instruction.min, instruction.max, frame, none}), /*may_end=*/true);
    }
    case Op::kPick:
      return Pick(frame, /*may_end=*/false);
    case Op::kMark:
      return Mark(at, frame);
    case Op::kCount:
      return Enter(instruction.other, {at, 0, instruction.max, frame});
    case Op::kTick: {
      const Frame count = frames_[frame].frame;
      if (count.max < instruction.min) return;
      return Enter(instruction.next, {count.at, 0, OneLess(count.max), count.below});
    }
    case Op::kRepeat:
      return Repeat(at, instruction.min, instruction.max, frame, /*first=*/true);
    case Op::kReturn:
      return Return(frame);
    case Op::kFail:
      return;
  }
}

void GrammarStates::Return(uint32_t frame) {
  if (frame == kRootFrame) {
    new_flags_ |= kEnds;
  } else if (frame == kAnyCallerFrame) {
    new_flags_ |= kLeaves;
  } else {
    const Frame done = frames_[frame].frame;
    const GrammarInstruction& instruction = program_.code[done.at];
    if (instruction.op != Op::kRepeat) {
      to_follow_.push_back({instruction.next, done.below});
    } else {
      Repeat(done.at, OneLess(done.min), OneLess(done.max), done.below, /*first=*/false);
    }
  }
}

// `min` to `max` repetitions are left.
void GrammarStates::Repeat(uint32_t at, uint32_t min, uint32_t max, uint32_t below, bool first) {
  const GrammarInstruction& instruction = program_.code[at];
  if (min == 0) to_follow_.push_back({instruction.next, below});
  if (max > 0) Enter(first ? instruction.other : instruction.again, {at, min, max, below});
}

void GrammarStates::Enter(uint32_t at, const Frame& frame) {
  if (frames_[frame.below].depth < kMaxDepth) return to_follow_.push_back({at, Push(frame)});
  limited_ = true;
}

// Calls `visit` with the start of each member that may come next. Returns whether the list may end.
template <typename Visit>
bool GrammarStates::VisitNextMembers(const Frame& list, const Visit& visit) const {
  const std::vector<GrammarProgram::Member>& members = program_.lists[program_.code[list.at].other];
  bool complete = list.min == 0, in_turn = true;
  for (size_t i = 0; i < members.size(); ++i) {
    const Occurrence occurrence = members[i].occurrence;
    bool allowed = list.max > 0;
    if (seen_[list.seen][i]) {
      // A repetition must leave room for the members that `min` still asks for.
      allowed = occurrence == Occurrence::kRepeated && list.max > list.min;
    } else if (IsRequired(occurrence)) {
      complete = false;
      allowed = occurrence == Occurrence::kOnce || std::exchange(in_turn, false);
    }
    if (allowed) visit(members[i].start);
  }
  return complete;
}

// All members are read above the same frame. It changes only when one of them ends.
void GrammarStates::Pick(uint32_t frame, bool may_end) {
  const auto follow = [&](uint32_t start) { to_follow_.push_back({start, frame}); };
  if (VisitNextMembers(frames_[frame].frame, follow) && may_end) Return(frame);
}

void GrammarStates::Mark(uint32_t at, uint32_t frame) {
  Frame list = frames_[frame].frame;
  const GrammarInstruction& instruction = program_.code[list.at];
  const std::vector<GrammarProgram::Member>& members = program_.lists[instruction.other];
  size_t i = 0;
  while (members[i].mark != at) ++i;
  std::vector<bool> seen = seen_[list.seen];
  if (!IsRequired(members[i].occurrence)) {
    list.max = OneLess(list.max);
    if (!seen[i]) list.min = OneLess(list.min);
  }
  seen[i] = true;
  list.seen = IdOfSeen(seen);
  // A separator may come only if a member can follow it.
  bool has_more = false;
  if (VisitNextMembers(list, [&](uint32_t) { has_more = true; })) Return(frame);
  if (has_more) to_follow_.push_back({instruction.again, Push(list)});
}

uint32_t GrammarStates::IdOfSeen(const std::vector<bool>& seen) {
  const auto [found, is_new] = seen_ids_.try_emplace(seen, static_cast<uint32_t>(seen_.size()));
  if (is_new) {
    seen_.push_back(seen);
    AddBytes(150 + seen.size() / 4);
  }
  return found->second;
}

// The number of the state with readings_ and new_flags_, which are empty afterwards.
uint32_t GrammarStates::Finish() {
  const bool too_many = readings_.size() > kMaxReadings || followed_.size() > kMaxFollowed;
  effort_ += followed_.size();
  followed_.clear();
  limited_ = limited_ || too_many;
  std::vector<Reading> readings = std::exchange(readings_, {});
  uint8_t flags = std::exchange(new_flags_, uint8_t{0});
  if (too_many) return kDead;
  if (!readings.empty()) flags |= kReads;
  std::sort(readings.begin(), readings.end());
  uint64_t hash = flags;
  for (const Reading& reading : readings) hash = Mix64(hash ^ Join(reading.at, reading.frame));
  const auto [begin, end] = state_ids_.equal_range(hash);
  for (auto it = begin; it != end; ++it) {
    if (flags_[it->second] == flags && states_[it->second].readings == readings) return it->second;
  }
  const uint32_t id = static_cast<uint32_t>(states_.size());
  state_ids_.emplace(hash, id);
  AddBytes(150 + readings.size() * sizeof(Reading) + program_.class_count * sizeof(Step));
  steps_.resize(steps_.size() + program_.class_count);
  flags_.push_back(flags);
  states_.push_back({std::move(readings), {}});
  return id;
}

uint32_t GrammarStates::Compute(uint32_t state, uint8_t byte) {
  const size_t effort = effort_;
  for (size_t i = 0; i < states_[state].readings.size(); ++i) {
    const Reading reading = states_[state].readings[i];
    const GrammarInstruction& instruction = program_.code[reading.at];
    if (instruction.low <= byte && byte <= instruction.high) {
      Follow(instruction.next, reading.frame);
    }
  }
  const uint32_t next = Finish();
  const size_t work = effort_ - effort + 1 + states_[state].readings.size() / kComparisonsPerPlace;
  StepOf(state, byte) = {next, static_cast<uint32_t>(work)};
  return next;
}

uint32_t GrammarStates::LocalFrame(uint32_t frame) {
  const FrameFacts facts = frames_[frame];
  if (facts.caller == frame) return kAnyCallerFrame;
  if (facts.local != kUnknown) return facts.local;
  Frame local = facts.frame;
  const GrammarInstruction& instruction = program_.code[local.at];
  if (instruction.op != Op::kList) {
    const uint32_t reserved = instruction.op == Op::kCount ? instruction.min : 0;
    local.min = std::min(local.min, kFar);
    if (local.max >= kFar + reserved) local.max = GrammarProgram::kUnlimited;
  }
  local.below = LocalFrame(facts.frame.below);
  const uint32_t id = Push(local);
  frames_[frame].local = id;
  return id;
}

// The state after the rule that was called at these places has ended.
uint32_t GrammarStates::After(std::span<const uint32_t> callers) {
  const bool single = callers.size() == 1;
  if (single && frames_[callers[0]].after != kUnknown) return frames_[callers[0]].after;
  for (const uint32_t caller : callers) Follow(kGrammarReturnAt, caller);
  const uint32_t state = Finish();
  if (single) frames_[callers[0]].after = state;
  return state;
}

const std::vector<GrammarStates::Part>& GrammarStates::PartsOf(uint32_t state) {
  if (!states_[state].parts.empty()) return states_[state].parts;
  std::vector<std::pair<uint32_t, Reading>> by_caller;
  for (size_t i = 0; i < states_[state].readings.size(); ++i) {
    const Reading reading = states_[state].readings[i];
    const uint32_t caller = frames_[reading.frame].caller;
    by_caller.push_back({caller, {reading.at, LocalFrame(reading.frame)}});
  }
  std::sort(by_caller.begin(), by_caller.end());
  by_caller.erase(std::unique(by_caller.begin(), by_caller.end()), by_caller.end());
  // The branches of a union often call the same rule at once, such as that for strings.
  std::map<uint32_t, std::vector<uint32_t>> callers_by_local;
  for (size_t i = 0; i < by_caller.size(); ++i) {
    readings_.push_back(by_caller[i].second);
    const uint32_t caller = by_caller[i].first;
    if (i + 1 == by_caller.size() || by_caller[i + 1].first != caller) {
      callers_by_local[Finish()].push_back(caller);
    }
  }
  std::vector<Part> parts;
  for (const auto& [local, callers] : callers_by_local) {
    parts.push_back({local, callers_by_local.size() > kMaxParts ? kDead : After(callers)});
  }
  return states_[state].parts = std::move(parts);
}

void GrammarStates::BeginWork() {
  ++walk_;
  work_ = visited_ = 0;
}

template <typename Visit>
void GrammarStates::Walk(uint32_t node, uint32_t state, const Visit& visit) {
  const std::span<const TokenTrie::Node> nodes = trie_->nodes();
  std::array<uint32_t, TokenTrie::kMaxTokenBytes + 1> path;  // [depth] the state there.
  path[nodes[node].depth] = state;
  const uint32_t end = nodes[node].end;
  for (uint32_t i = node + 1; i < end;) {
    ++visited_;
    if (work_ > kMaxWork && nodes[i].depth > nodes[node].depth + 1) {
      limited_ = true;
      i = nodes[i].end;
      continue;
    }
    const uint32_t from = path[nodes[i].depth - 1u];
    const uint32_t next = Next(from, nodes[i].byte);
    Step& step = StepOf(from, nodes[i].byte);
    if (step.last_walk != walk_) work_ += step.work;
    step.last_walk = walk_;
    if (next != kDead && !visit(i, next)) return;
    path[nodes[i].depth] = next;
    // States that can only end have no readings; nothing follows them.
    i = can_continue(next) ? i + 1 : nodes[i].end;
  }
}

void GrammarStates::AddTokens(uint32_t node, std::span<uint64_t> mask) const {
  const uint32_t end = trie_->nodes()[node + 1].first_token;
  for (uint32_t i = trie_->nodes()[node].first_token; i < end; ++i) {
    const uint32_t token = trie_->tokens()[i];
    mask[token / 64] |= uint64_t{1} << (token % 64);
  }
}

const GrammarStates::LocalMask& GrammarStates::LocalMaskOf(uint32_t local) {
  const auto [found, is_new] = masks_.try_emplace(local);
  LocalMask& mask = found->second;
  if (!is_new) return mask;
  mask.tokens.resize(trie_->mask_words());
  BeginWork();
  Walk(0, local, [&](uint32_t node, uint32_t state) {
    if (can_continue(state)) AddTokens(node, mask.tokens);
    if (flags_[state] & kLeaves) {
      mask.exits.push_back(node);
      mask.behind += trie_->nodes()[node].end - node;
    }
    return true;
  });
  mask.walked = visited_ + work_;
  AddBytes(mask.tokens.size() * sizeof(uint64_t) + mask.exits.size() * sizeof(uint32_t));
  return mask;
}

const GrammarStates::LocalMask& GrammarStates::ExitMaskOf(Part part) {
  const auto [found, is_new] = exit_masks_.try_emplace(Join(part.local, part.after));
  LocalMask& mask = found->second;
  if (!is_new) return mask;
  mask.tokens.resize(trie_->mask_words());
  AddExits(LocalMaskOf(part.local), part.after, mask.tokens);
  mask.walked = visited_ + work_;
  AddBytes(mask.tokens.size() * sizeof(uint64_t));
  return mask;
}

// Whether the parts of a mask need more than kMaxWalks, which does not depend on their order. Looks
// at no more of them than needed to know.
bool GrammarStates::TakesTooLong(const std::vector<Part>& parts) {
  // In a small vocabulary, a few walks cost less than the states that they compute.
  const size_t limit = std::max(kMaxWalks * trie_->nodes().size(), kMaxWork);
  size_t walked = 0;
  for (const Part part : parts) {
    const LocalMask& mask = LocalMaskOf(part.local);
    // A string without quotes may end anywhere in a token, but few tokens go on behind its end.
    walked +=
        mask.walked + (mask.exits.size() > kManyExits ? ExitMaskOf(part).walked : mask.behind);
    if (walked > limit) return true;
  }
  return false;
}

// Tokens that leave the rule and go on behind it, or end there.
void GrammarStates::AddExits(const LocalMask& local, uint32_t after, std::span<uint64_t> mask) {
  BeginWork();
  for (const uint32_t exit : local.exits) {
    AddTokens(exit, mask);
    if (!can_continue(after)) continue;
    Walk(exit, after, [&](uint32_t node, uint32_t) {
      AddTokens(node, mask);
      return true;
    });
  }
}

void GrammarStates::Allow(uint32_t state, std::span<uint64_t> mask) {
  KV_CHECK_EQ(mask.size(), trie_->mask_words());
  const std::vector<Part> parts = PartsOf(state);  // A copy: states_ grows below.
  if (parts.size() > kMaxParts || (parts.size() > 1 && TakesTooLong(parts))) {
    BeginWork();
    work_ = kMaxWork + 1;
    Walk(0, state, [&](uint32_t node, uint32_t) {
      AddTokens(node, mask);
      return true;
    });
    return;
  }
  for (const Part part : parts) {
    const LocalMask& local = LocalMaskOf(part.local);
    UniteMasks(local.tokens.data(), mask.data(), mask.size());
    if (part.after == kDead) continue;
    if (local.exits.size() <= kManyExits) {
      AddExits(local, part.after, mask);
    } else {
      UniteMasks(ExitMaskOf(part).tokens.data(), mask.data(), mask.size());
    }
  }
}

// Costs little where many tokens are allowed, because it stops at the second one.
std::optional<uint32_t> GrammarStates::OnlyToken(uint32_t state) {
  std::optional<uint32_t> first;
  bool several = false;
  BeginWork();
  Walk(0, state, [&](uint32_t node, uint32_t) {
    const uint32_t begin = trie_->nodes()[node].first_token;
    const uint32_t count = trie_->nodes()[node + 1].first_token - begin;
    several = count + (first.has_value() ? 1 : 0) > 1;
    if (count == 1) first = trie_->tokens()[begin];
    return !several;
  });
  return several ? std::nullopt : first;
}

uint32_t GrammarStates::ImportFrame(const GrammarStates& other, uint32_t frame) {
  if (frame <= kAnyCallerFrame) return frame;
  Frame copy = other.frames_[frame].frame;
  copy.below = ImportFrame(other, copy.below);
  if (copy.seen != 0) copy.seen = IdOfSeen(other.seen_[copy.seen]);
  return Push(copy);
}

uint32_t GrammarStates::Import(const GrammarStates& other, uint32_t state) {
  new_flags_ = other.flags_[state] & ~kReads;
  for (const Reading& reading : other.states_[state].readings) {
    readings_.push_back({reading.at, ImportFrame(other, reading.frame)});
  }
  return Finish();
}

}  // namespace kvasir
