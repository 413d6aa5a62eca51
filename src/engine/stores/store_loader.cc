#include "engine/stores/store_loader.h"

#include <algorithm>
#include <array>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

// If computing takes no longer than this, asking is not worth the wait.
constexpr double kWorthAskingUs = 2'000;
// The shortest deadline for loading.
constexpr TimeUs kMinLoadUs = 20'000;
constexpr uint32_t kMaxLoads = 8;  // For one question.
constexpr double kForget = 0.9;    // Factor for a bad measurement each time it rules out a store.
// While requests run: the bytes that one plan inserts before it stops.
constexpr uint64_t kInsertedBytesATurn = 16 << 20;

// The first block of `group` that a sequence needs in order to continue after `end` blocks.
uint32_t FirstBlockFor(const KvLayout& layout, uint32_t group, uint32_t end) {
  return std::min(end, layout.FirstNeeded(group, end * layout.block_tokens));
}

}  // namespace

uint32_t StoredPrefixEnd(const KvLayout& layout, std::span<const uint8_t> held, uint32_t cached,
                         uint32_t most, uint32_t kv_blocks) {
  const auto holds = [&](uint32_t block, uint32_t group) {
    return block < held.size() && (held[block] >> group & 1) != 0;
  };
  const uint32_t begin = std::max(cached, std::min(kv_blocks, most));
  uint32_t end = begin;
  while (end < most && holds(end, 0)) ++end;
  for (; end > cached; --end) {
    bool complete = !layout.has_states() || holds(end - 1, layout.state_group());
    for (uint32_t group = 1; complete && group < layout.group_count(); ++group) {
      const uint32_t first = std::max(begin, FirstBlockFor(layout, group, end));
      for (uint32_t block = end; complete && block > first; --block) {
        complete = holds(block - 1, group);
      }
    }
    if (complete) break;
  }
  return end;
}

StoreLoader::StoreLoader(const StoreSetup& setup, TimeUs extra_wait_us, KvCache& kv,
                         const StepCost& cost, BlocksInFlight& in_flight, StoreCommands& commands)
    : kv_(kv),
      cost_(cost),
      in_flight_(in_flight),
      commands_(commands),
      extra_wait_us_(static_cast<double>(extra_wait_us)),
      block_tokens_(kv.layout().block_tokens),
      max_load_blocks_(setup.max_load_blocks) {
  for (const BlockStore::Kind kind : setup.kinds) stores_.emplace_back().kind = kind;
}

StoreLoader::Restore* StoreLoader::Find(const Choice& choice) const {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->choice == &choice) return restore.get();
  }
  return nullptr;
}

size_t StoreLoader::CountNotAwaiting() const {
  return static_cast<size_t>(
      std::count_if(restores_.begin(), restores_.end(),
                    [](const auto& each) { return !each->choice->awaited.has_value(); }));
}

bool StoreLoader::busy() const {
  return std::any_of(restores_.begin(), restores_.end(),
                     [](const auto& each) { return each->state != State::kDone; });
}

uint32_t StoreLoader::held_sequences() const {
  return static_cast<uint32_t>(std::count_if(
      restores_.begin(), restores_.end(), [](const auto& each) { return each->held.has_value(); }));
}

// The predicted time to compute the blocks [begin, end) of a prompt.
double StoreLoader::ComputeUs(uint32_t begin, uint32_t end) const {
  return cost_.MicrosecondsFor(cost_.Work((end - begin) * block_tokens_, begin * block_tokens_));
}

// The bytes that loading the blocks [begin, end) of a prompt moves.
uint64_t StoreLoader::BytesOf(uint32_t begin, uint32_t end) const {
  const KvLayout& layout = kv_.layout();
  uint64_t bytes = layout.state_slot_bytes();
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    const uint32_t first = std::max(begin, FirstBlockFor(layout, group, end));
    bytes += (end - first) * uint64_t{layout.block_bytes(group)};
  }
  return bytes;
}

// Asking.

void StoreLoader::Begin(Choice& choice, TimeUs now) {
  Restore& restore = *restores_.emplace_back(std::make_unique<Restore>());
  restore.choice = &choice;
  const KvPrompt prompt = choice.prompt();
  // The last token must be computed.
  restore.most = static_cast<uint32_t>(
      std::min(prompt.names.size(), (prompt.tokens.size() - 1) / block_tokens_));
  const uint32_t cached = kv_.MatchTokens(prompt) / block_tokens_;
  if (cached >= restore.most) return;
  const double compute_us = ComputeUs(cached, restore.most) + extra_wait_us_;
  restore.answers.resize(stores_.size());
  if (compute_us < kWorthAskingUs) {
    for (size_t i = 0; i < stores_.size(); ++i) Skip(restore, i, StoreSkip::kComputingFaster);
    return;
  }
  restore.state = State::kAsking;
  restore.ticket = next_ticket_++;
  restore.asked_at = restore.began = now;
  restore.deadline = now + static_cast<TimeUs>(compute_us);
  const std::span<const BlockHash> names = prompt.names.first(restore.most);
  for (size_t i = 0; i < stores_.size(); ++i) {
    Store& store = stores_[i];
    const bool too_far = store.speed.latency_us >= compute_us;
    if (too_far) store.speed.latency_us *= kForget;
    if (too_far || now < store.silent_until) {
      restore.answers[i].emplace();  // As if it had nothing.
      Skip(restore, i, too_far ? StoreSkip::kComputingFaster : StoreSkip::kNoAnswer);
      continue;
    }
    commands_.finds.push_back({i,
                               {restore.ticket,
                                prompt.root,
                                {names.begin(), names.end()},
                                kv_.layout().stored_group_count(),
                                /*first=*/0,
                                /*needed=*/restore.most - cached,
                                static_cast<TimeUs>(compute_us)}});
  }
}

// The first reason stands.
void StoreLoader::Skip(Restore& restore, size_t store, StoreSkip why) const {
  StoreSkip& skip = restore.result.skips[static_cast<size_t>(stores_[store].kind)];
  if (skip == StoreSkip::kNone) skip = why;
}

bool StoreLoader::Waits(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  KV_CHECK(restore != nullptr);
  if (restore->state == State::kAsking) TryToLoad(*restore, now);
  return restore->state != State::kDone;
}

// Whether it is time to choose a store. A store is awaited for as long as the prompt would take
// without it: by computing, or with the help of a store before it in the list.
bool StoreLoader::HasAnswers(Restore& restore, uint32_t cached, TimeUs now) {
  double gain_us = 0;
  for (size_t i = 0; i < stores_.size(); ++i) {
    std::optional<std::vector<uint8_t>>& answer = restore.answers[i];
    if (answer.has_value()) {
      const Candidate candidate = CandidateOf(restore, i, cached);
      // No other store is faster than this machine's memory.
      if (stores_[i].kind == BlockStore::Kind::kHost && candidate.end == restore.most) break;
      gain_us = std::max(gain_us, candidate.gain_us);
    } else if (now >= restore.deadline) {
      Store& store = stores_[i];
      store.silent_until = now + store.pause.Next();
      store.late_ticket = restore.ticket;
      store.late_since = restore.asked_at;
      answer.emplace();
      Skip(restore, i, StoreSkip::kNoAnswer);
    } else if (now < restore.deadline - static_cast<TimeUs>(gain_us)) {
      return false;
    }
  }
  return true;
}

StoreLoader::Candidate StoreLoader::CandidateOf(const Restore& restore, size_t store,
                                                uint32_t cached) const {
  const std::optional<std::vector<uint8_t>>& answer = restore.answers[store];
  const uint32_t end = answer.has_value() ? StoredPrefixEnd(kv_.layout(), *answer, cached,
                                                            restore.most, restore.kv_blocks)
                                          : cached;
  if (end <= cached) return {store, cached};
  const StoreSpeed& speed = stores_[store].speed;
  const double compute_us = ComputeUs(cached, end) + extra_wait_us_;
  const uint64_t bytes = BytesOf(std::clamp(restore.kv_blocks, cached, end), end);
  const double load_us = speed.latency_us + speed.us_per_byte * static_cast<double>(bytes);
  return {store, end, compute_us, compute_us - load_us};
}

StoreLoader::Candidate StoreLoader::BestCandidate(const Restore& restore, uint32_t cached) const {
  Candidate best;
  for (size_t i = 0; i < stores_.size(); ++i) {
    const Candidate candidate = CandidateOf(restore, i, cached);
    if (candidate.gain_us > best.gain_us) best = candidate;
  }
  return best;
}

// The first block after `cached` from which on loading pays, with the second question; 0: none.
uint32_t StoreLoader::EndOfHole(const Restore& restore, uint32_t cached) const {
  if (kv_.layout().has_states()) return 0;  // The state after the hole needs all tokens before it.
  const uint32_t all_groups = (1u << kv_.layout().group_count()) - 1;
  uint32_t first = 0;
  for (size_t i = 0; i < stores_.size(); ++i) {
    const std::optional<std::vector<uint8_t>>& answer = restore.answers[i];
    if (!answer.has_value()) continue;
    const std::vector<uint8_t>& held = *answer;
    for (uint32_t at = cached + 1; at < held.size() && (first == 0 || at < first); ++at) {
      // Within a stretch of group 0, only a block with all its windows can begin something new.
      const bool begins = (held[at] & 1) != 0 && ((held[at - 1] & 1) == 0 || at == cached + 1);
      if (!begins && (held[at] & all_groups) != all_groups) continue;
      const Candidate candidate = CandidateOf(restore, i, at);
      if (candidate.gain_us > stores_[i].speed.latency_us + kWorthAskingUs) first = at;
      at = std::max(at + 1, candidate.end) - 1;
    }
  }
  return first;
}

// Nothing more is loaded before the choice starts.
void StoreLoader::StopAsking(Restore& restore, uint32_t cached) {
  restore.state = State::kDone;
  if (cached >= restore.most) {
    restore.result.skips = {};  // Whatever failed, nothing is computed because of it.
    return;
  }
  restore.result.pause_at = EndOfHole(restore, cached);
  for (size_t i = 0; i < stores_.size(); ++i) {
    const Candidate candidate = CandidateOf(restore, i, cached);
    if (!restore.answers[i].has_value()) {
      Skip(restore, i, StoreSkip::kNoAnswer);
    } else if (candidate.gain_us > 0) {
      Skip(restore, i, StoreSkip::kNoRoom);
    } else if (candidate.end > cached) {
      Skip(restore, i, StoreSkip::kComputingFaster);
      stores_[i].speed.us_per_byte *= kForget;  // A store that was slow once is tried again.
    } else if (restore.result.tokens.From(stores_[i].kind) == 0) {
      Skip(restore, i, StoreSkip::kNotHeld);
    }
  }
}

void StoreLoader::TryToLoad(Restore& restore, TimeUs now) {
  const KvPrompt prompt = restore.choice->prompt();
  const uint32_t cached = kv_.MatchTokens(prompt) / block_tokens_;
  restore.hit_blocks = cached;
  if (kv_.layout().has_states()) restore.kv_blocks = kv_.MatchKvTokens(prompt) / block_tokens_;
  if (restore.tries == 0 && !HasAnswers(restore, cached, now)) return;
  const Candidate best = BestCandidate(restore, cached);
  if (best.gain_us <= 0) return StopAsking(restore, cached);
  if (loading_ == kMaxLoading) {
    // Waiting for others' loads must not take longer than computing.
    if (static_cast<double>(now - restore.began) >= best.compute_us) StopAsking(restore, cached);
    return;
  }
  restore.lacked_memory = !Hold(restore, best);
  if (restore.lacked_memory) return StopAsking(restore, cached);
  restore.state = State::kLoading;
  ++restore.tries;
  ++loading_;
  restore.source = best.source;
  restore.first_block = restore.next_block = kv_.computed(*restore.held) / block_tokens_;
  restore.end = best.end;
  restore.bytes = 0;
  restore.began = restore.arrived_at = now;
  restore.deadline = now + std::max(kMinLoadUs, static_cast<TimeUs>(best.compute_us));
  in_flight_.Add(*restore.choice, prompt.names, restore.next_block, restore.end);
  kv_.layout().has_states() ? RequestState(restore) : RequestRuns(restore);
}

// Opens the sequence that keeps what is loaded. False if there is none, or no slot for its state.
bool StoreLoader::Hold(Restore& restore, const Candidate& best) {
  KvPrompt prompt = restore.choice->prompt();
  Checkpoints* checkpoints = kv_.checkpoints();
  if (checkpoints != nullptr) {  // The state may lie within the cached KV.
    prompt.tokens = prompt.tokens.first(size_t{best.end} * block_tokens_ + 1);
    prompt.names = prompt.names.first(best.end);
  }
  if (restore.held.has_value()) kv_.Close(*restore.held);
  restore.held = kv_.Hold(prompt);
  return restore.held.has_value() &&
         (checkpoints == nullptr || checkpoints->SlotForStored(*restore.held) != kNoBlock);
}

// Loading.

void StoreLoader::RequestState(Restore& restore) {
  const KvPrompt prompt = restore.choice->prompt();
  const BlockId slot = kv_.checkpoints()->SlotForStored(*restore.held);
  restore.state_load = std::make_unique<StateLoad>(
      kv_.layout(), StoredState(prompt.root, prompt.names.first(restore.end)),
      StateLoad::Options{restore.source, next_ticket_, slot, max_load_blocks_, restore.deadline},
      commands_);
  next_ticket_ += StateLoad::kTickets;
}

// Copies in the pieces that have arrived. After the last one, asks for the KV before the state.
void StoreLoader::InsertState(Restore& restore, uint64_t* byte_budget, TimeUs now) {
  if (restore.state_load == nullptr || restore.state_load->complete()) return;
  const uint64_t bytes = restore.state_load->CopyIn(*byte_budget);
  *byte_budget -= std::min(*byte_budget, bytes);
  restore.bytes += bytes;
  if (bytes > 0) restore.arrived_at = now;
  if (restore.state_load->missing()) {
    // This does not count as an attempt: each time, the answer has one state fewer.
    restore.tries = std::max(restore.tries - 1, 1u);
    EndLoad(restore, now < restore.deadline ? StoreSkip::kLoadFailed : StoreSkip::kLoadLate, now);
  } else if (restore.state_load->complete()) {
    restore.next_block < restore.end ? RequestRuns(restore)
                                     : EndLoad(restore, StoreSkip::kNone, now);
  }
}

void StoreLoader::RequestRuns(const Restore& restore) {
  const KvLayout& layout = kv_.layout();
  const KvPrompt prompt = restore.choice->prompt();
  for (uint32_t block = restore.next_block; block < restore.end;) {
    const uint32_t run = block / kRunBlocks * kRunBlocks;
    StoreCommands::Load& command = commands_.loads.emplace_back();
    command.store = restore.source;
    command.load.ticket = restore.ticket;
    command.load.root = prompt.root;
    command.load.run = prompt.names[run];
    command.load.first = block;
    command.load.deadline = restore.deadline;
    const uint32_t end = std::min({restore.end, run + kRunBlocks, block + max_load_blocks_});
    for (; block < end; ++block) {
      for (uint32_t group = 0; group < layout.group_count(); ++group) {
        if (block < FirstBlockFor(layout, group, restore.end)) continue;
        command.blocks.push_back({prompt.names[block], group});
      }
    }
  }
}

void StoreLoader::Advance(std::span<StoreReplies> replies, bool requests_run, TimeUs now) {
  for (size_t i = 0; i < replies.size(); ++i) TakeReplies(i, replies[i], now);
  uint64_t byte_budget = requests_run ? kInsertedBytesATurn : UINT64_MAX;
  for (const std::unique_ptr<Restore>& restore : restores_) {
    InsertState(*restore, &byte_budget, now);
    InsertArrived(*restore, &byte_budget, now);
    // What has arrived and only waits for the next plan is not late.
    if (restore->state == State::kLoading && now >= restore->deadline && byte_budget > 0) {
      EndLoad(*restore, StoreSkip::kLoadLate, now);
    }
  }
}

void StoreLoader::TakeAnswer(size_t index, StoreReplies::Found& found, TimeUs now) {
  Store& store = stores_[index];
  const TimeUs ended_at = found.ended_at != 0 ? found.ended_at : now;
  const auto measure = [&](TimeUs asked_at) {
    if (!found.failed) Average(&store.speed.latency_us, static_cast<double>(ended_at - asked_at));
  };
  // Any answer is a sign of life, also a late one and one to the saver.
  store.silent_until = 0;
  store.pause.Reset();
  if (found.ticket == store.late_ticket) measure(store.late_since);
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (found.ticket != restore->ticket || restore->answers[index].has_value()) continue;
    restore->answers[index] = std::exchange(found.groups, {});
    if (found.failed) Skip(*restore, index, StoreSkip::kFailed);
    if (found.late) Skip(*restore, index, StoreSkip::kNoAnswer);
    measure(restore->asked_at);
  }
}

void StoreLoader::TakeReplies(size_t store, StoreReplies& replies, TimeUs now) {
  for (StoreReplies::Found& found : replies.found) TakeAnswer(store, found, now);
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->state != State::kLoading || restore->source != store) continue;
    if (restore->state_load != nullptr) restore->state_load->Take(replies);
    for (StoreLoad& load : replies.loaded) {
      // A load of an earlier attempt has another deadline.
      if (load.ticket != restore->ticket || load.deadline != restore->deadline) continue;
      if (load.ended_at == 0) load.ended_at = now;
      restore->arrived.push_back(std::move(load));
    }
  }
  replies.Clear();  // The others came too late.
}

// Inserts what has arrived, in the order of the prompt.
void StoreLoader::InsertArrived(Restore& restore, uint64_t* byte_budget, TimeUs now) {
  while (restore.state == State::kLoading && *byte_budget > 0) {
    const auto arrived =
        std::find_if(restore.arrived.begin(), restore.arrived.end(),
                     [&](const StoreLoad& each) { return each.first == restore.next_block; });
    if (arrived == restore.arrived.end()) return;
    StoreLoad load = std::move(*arrived);
    restore.arrived.erase(arrived);
    const uint64_t bytes_before = restore.bytes;
    uint32_t next = 0;
    while (next < load.loaded && InsertBlock(restore, load, &next)) {
    }
    in_flight_.Remove(*restore.choice, restore.choice->prompt().names, load.first,
                      restore.next_block);
    *byte_budget -= std::min(*byte_budget, restore.bytes - bytes_before);
    if (next > 0) restore.arrived_at = std::max(restore.arrived_at, load.ended_at);
    if (next == load.blocks.size()) {
      if (restore.next_block >= restore.end) EndLoad(restore, StoreSkip::kNone, now);
    } else if (load.loaded == load.blocks.size()) {
      EndLoad(restore, StoreSkip::kNoRoom, now);
    } else {
      EndLoad(restore,
              load.ended_at >= load.deadline ? StoreSkip::kLoadLate : StoreSkip::kLoadFailed, now);
    }
  }
}

// Ends a load that is whole, or else for the reason `why`. Then a store is chosen again, because
// another one may have more.
void StoreLoader::EndLoad(Restore& restore, StoreSkip why, TimeUs now) {
  const bool lacks_state = restore.state_load != nullptr && !restore.state_load->complete();
  if (restore.state_load != nullptr && why == StoreSkip::kNone) {
    kv_.AppendStoredState(*restore.held);
    restore.result.tokens.From(stores_[restore.source].kind) +=
        uint64_t{restore.end - restore.hit_blocks} * block_tokens_;
  }
  StopLoading(restore, now);
  // The store may have kept up, while long steps of other requests used up the time.
  const bool kept_up = static_cast<double>(restore.arrived_at - restore.began) <
                       ComputeUs(restore.first_block, restore.next_block);
  const bool goes_on = why == StoreSkip::kLoadLate && kept_up;
  if (!goes_on) Skip(restore, restore.source, why);
  restore.lacked_memory = why == StoreSkip::kNoRoom;
  if (restore.lacked_memory || restore.tries >= kMaxLoads) return;
  if (std::optional<std::vector<uint8_t>>& held = restore.answers[restore.source]) {
    if (why == StoreSkip::kLoadLate && !goes_on) {
      // A short load is easily late. What follows a hole after it is worth its own attempt.
      std::fill_n(held->begin(), std::min<size_t>(restore.end, held->size()), 0);
    }
    if (why == StoreSkip::kLoadFailed && lacks_state) {
      (*held)[restore.end - 1] &= static_cast<uint8_t>(~(1u << kv_.layout().state_group()));
    } else if (why == StoreSkip::kLoadFailed && restore.next_block < held->size()) {
      (*held)[restore.next_block] = 0;  // A hole.
    }
  }
  restore.state = State::kAsking;
  restore.began = now;
}

// Inserts the block that begins with load.blocks[*next], in all groups, and moves *next past it.
// False if the block did not arrive in all its groups, or if there is no memory for it.
bool StoreLoader::InsertBlock(Restore& restore, StoreLoad& load, uint32_t* next) {
  uint32_t groups = 0, end = *next;
  while (end < load.blocks.size() && load.blocks[end].name == load.blocks[*next].name) {
    groups |= 1u << load.blocks[end++].group;
  }
  if (end > load.loaded) return false;
  std::array<BlockId, kMaxKvGroups> to_fill{};
  const std::span<const TokenId> tokens = restore.choice->sequence->known().subspan(
      size_t{restore.next_block} * block_tokens_, block_tokens_);
  if (!kv_.AppendStored(*restore.held, tokens, groups,
                        std::span(to_fill).first(kv_.layout().group_count()))) {
    return false;
  }
  bool filled = false;  // The cache may have had the block in some groups, or in all.
  for (; *next < end; ++*next) {
    StoreLoad::Block& block = load.blocks[*next];
    restore.bytes += kv_.layout().block_bytes(block.group);
    if (to_fill[block.group] == kNoBlock) continue;
    commands_.copies_in.push_back({block.group, to_fill[block.group], std::move(block.buffer)});
    filled = true;
  }
  // With states, blocks save nothing until the last of them is there.
  if (filled && restore.state_load == nullptr)
    restore.result.tokens.From(stores_[restore.source].kind) += block_tokens_;
  ++restore.next_block;
  return true;
}

void StoreLoader::StopLoading(Restore& restore, TimeUs now) {
  const bool state_missing = restore.state_load != nullptr && restore.state_load->missing();
  restore.state = State::kDone;
  restore.arrived.clear();
  --loading_;
  if (const std::unique_ptr<StateLoad> state_load = std::move(restore.state_load))
    state_load->Stop();
  if (restore.next_block < restore.end) {
    in_flight_.Remove(*restore.choice, restore.choice->prompt().names, restore.next_block,
                      restore.end);
    std::erase_if(commands_.loads,
                  [&](const auto& each) { return each.load.ticket == restore.ticket; });
    commands_.stopped.push_back(restore.ticket);
  }
  StoreSpeed& speed = stores_[restore.source].speed;
  // The few pieces before a missing one say nothing of the speed, and would rule out the next state.
  if (restore.bytes == 0 || state_missing) {
    if (now >= restore.deadline) speed.us_per_byte *= 2;
    return;
  }
  const bool late = restore.next_block < restore.end && now >= restore.deadline;
  const TimeUs ended_at = late ? restore.deadline : restore.arrived_at;
  const double elapsed_us = static_cast<double>(ended_at - restore.began) - speed.latency_us;
  Average(&speed.us_per_byte, std::max(1e-5, elapsed_us / static_cast<double>(restore.bytes)));
}

// Stops asking or loading, and lets the cache evict what was loaded.
void StoreLoader::Release(Restore& restore, TimeUs now) {
  if (restore.state == State::kLoading) StopLoading(restore, now);
  if (restore.held.has_value()) kv_.Close(*restore.held);
  restore.state = State::kDone;
  restore.held.reset();
  restore.result.tokens = {};
  restore.result.pause_at = 0;
}

StoreLoader::Result StoreLoader::End(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  if (restore == nullptr) return {};
  const Result result = restore->result;
  Release(*restore, now);
  std::erase_if(restores_, [restore](const auto& each) { return each.get() == restore; });
  return result;
}

bool StoreLoader::GiveUpMemory(TimeUs now) {
  // The newest: those before it start earlier.
  const auto newest = std::find_if(restores_.rbegin(), restores_.rend(),
                                   [](const auto& each) { return each->held.has_value(); });
  if (newest == restores_.rend()) return false;
  Restore& restore = **newest;
  Release(restore, now);
  Skip(restore, restore.source, StoreSkip::kNoRoom);
  restore.lacked_memory = true;
  return true;
}

void StoreLoader::DropRoot(const BlockHash& root, TimeUs now) {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->choice->request->want.root == root) Release(*restore, now);
  }
}

}  // namespace kvasir
