#include "engine/store_loader.h"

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
constexpr uint32_t kMaxTries = 3;  // To load one prompt, if its memory is needed for others.
constexpr double kForget = 0.9;    // Factor for a bad measurement each time it rules out a store.
// While requests run: the bytes that one plan inserts before it stops.
constexpr uint64_t kInsertedBytesATurn = 16 << 20;

// The first block of `group` that a sequence needs in order to continue after `end` blocks.
uint32_t FirstBlockFor(const KvLayout& layout, uint32_t group, uint32_t end) {
  return std::min(end, layout.FirstNeeded(group, end * layout.block_tokens));
}

}  // namespace

uint32_t StoredPrefixEnd(const KvLayout& layout, std::span<const uint8_t> held, uint32_t cached,
                         uint32_t most) {
  const auto holds = [&](uint32_t block, uint32_t group) {
    return block < held.size() && (held[block] >> group & 1) != 0;
  };
  uint32_t end = cached;
  while (end < most && holds(end, 0)) ++end;
  for (; end > cached; --end) {
    bool complete = true;
    for (uint32_t group = 1; complete && group < layout.group_count(); ++group) {
      const uint32_t first = std::max(cached, FirstBlockFor(layout, group, end));
      for (uint32_t block = end; complete && block > first; --block) {
        complete = holds(block - 1, group);
      }
    }
    if (complete) break;
  }
  return end;
}

StoreLoader::StoreLoader(const StoreSetup& setup, KvCache& kv, const StepCost& cost,
                         BlocksInFlight& in_flight, StoreCommands& commands)
    : kv_(kv),
      cost_(cost),
      in_flight_(in_flight),
      commands_(commands),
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
  uint64_t bytes = 0;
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
  restore.end = static_cast<uint32_t>(
      std::min(prompt.names.size(), (prompt.tokens.size() - 1) / block_tokens_));
  const uint32_t cached = kv_.MatchTokens(prompt) / block_tokens_;
  const double compute_us = cached < restore.end ? ComputeUs(cached, restore.end) : 0;
  if (compute_us < kWorthAskingUs) return;
  restore.state = State::kAsking;
  restore.ticket = next_ticket_++;
  restore.began = now;
  restore.deadline = now + std::min(kMaxFindUs, static_cast<TimeUs>(compute_us));
  restore.answers.resize(stores_.size());
  const std::span<const BlockHash> names = prompt.names.first(restore.end);
  for (size_t i = 0; i < stores_.size(); ++i) {
    Store& store = stores_[i];
    const bool too_far = store.speed.latency_us >= compute_us;
    if (too_far) store.speed.latency_us *= kForget;
    if (too_far || now < store.silent_until) {
      restore.answers[i].emplace();  // As if it had nothing.
      continue;
    }
    commands_.finds.push_back(
        {i,
         {restore.ticket, prompt.root, {names.begin(), names.end()}, kv_.layout().group_count()}});
  }
}

bool StoreLoader::Waits(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  KV_CHECK(restore != nullptr);
  if (restore->state == State::kAsking) TryToLoad(*restore, now);
  return restore->state != State::kDone;
}

// Whether it is time to choose a store. After the deadline, a silent store counts as empty.
bool StoreLoader::HasAnswers(Restore& restore, uint32_t cached, TimeUs now) {
  for (size_t i = 0; i < stores_.size(); ++i) {
    std::optional<std::vector<uint8_t>>& answer = restore.answers[i];
    if (!answer.has_value()) {
      if (now < restore.deadline) return false;
      stores_[i].silent_until = now + stores_[i].pause.Next();
      answer.emplace();
    } else if (stores_[i].kind == BlockStore::Kind::kHost &&
               StoredPrefixEnd(kv_.layout(), *answer, cached, restore.end) == restore.end) {
      break;  // No other store is faster than this machine's memory.
    }
  }
  return true;
}

StoreLoader::Candidate StoreLoader::BestCandidate(const Restore& restore, uint32_t cached) const {
  Candidate best;
  for (size_t i = 0; i < stores_.size(); ++i) {
    if (!restore.answers[i].has_value()) continue;
    const uint32_t end = StoredPrefixEnd(kv_.layout(), *restore.answers[i], cached, restore.end);
    if (end <= cached) continue;
    const StoreSpeed& speed = stores_[i].speed;
    const double compute_us = ComputeUs(cached, end);
    const double load_us =
        speed.latency_us + speed.us_per_byte * static_cast<double>(BytesOf(cached, end));
    if (compute_us - load_us > best.gain_us) best = {i, end, compute_us, compute_us - load_us};
  }
  return best;
}

void StoreLoader::TryToLoad(Restore& restore, TimeUs now) {
  const KvPrompt prompt = restore.choice->prompt();
  const uint32_t cached = kv_.MatchTokens(prompt) / block_tokens_;
  if (!HasAnswers(restore, cached, now)) return;
  const Candidate best = BestCandidate(restore, cached);
  // Waiting for others' loads must not take longer than computing.
  if (best.gain_us > 0 && static_cast<double>(now - restore.began) < best.compute_us) {
    if (loading_ == kMaxLoading) return;
    restore.held = kv_.Hold(prompt);
  }
  if (!restore.held.has_value()) {
    restore.state = State::kDone;
    // A store that was slow once is tried again some day.
    if (best.gain_us <= 0 && cached < restore.end) {
      for (Store& store : stores_) store.speed.us_per_byte *= kForget;
    }
    return;
  }
  restore.state = State::kLoading;
  ++restore.tries;
  ++loading_;
  restore.source = best.source;
  restore.next_block = kv_.computed(*restore.held) / block_tokens_;
  restore.end = best.end;
  restore.began = now;
  restore.deadline = now + std::max(kMinLoadUs, static_cast<TimeUs>(best.compute_us));
  in_flight_.Add(*restore.choice, prompt.names, restore.next_block, restore.end);
  RequestRuns(restore);
}

// Loading.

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
    InsertArrived(*restore, &byte_budget, now);
    if (restore->state == State::kLoading && now >= restore->deadline) StopLoading(*restore, now);
  }
}

void StoreLoader::TakeReplies(size_t store, StoreReplies& replies, TimeUs now) {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    for (StoreReplies::Found& found : replies.found) {
      if (found.ticket != restore->ticket || restore->answers[store].has_value()) continue;
      restore->answers[store] = std::move(found.groups);
      if (found.failed || restore->state != State::kAsking) continue;
      stores_[store].silent_until = 0;
      stores_[store].pause.Reset();
      Average(&stores_[store].speed.latency_us, static_cast<double>(now - restore->began));
    }
    if (restore->state != State::kLoading) continue;
    for (StoreLoad& load : replies.loaded) {
      if (load.ticket == restore->ticket) restore->arrived.push_back(std::move(load));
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
    const bool whole = next == load.blocks.size();
    if (!whole || restore.next_block >= restore.end) StopLoading(restore, now);
  }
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
  if (filled) restore.tokens.From(stores_[restore.source].kind) += block_tokens_;
  ++restore.next_block;
  return true;
}

void StoreLoader::StopLoading(Restore& restore, TimeUs now) {
  restore.state = State::kDone;
  restore.arrived.clear();
  --loading_;
  if (restore.next_block < restore.end) {
    in_flight_.Remove(*restore.choice, restore.choice->prompt().names, restore.next_block,
                      restore.end);
    std::erase_if(commands_.loads,
                  [&](const auto& each) { return each.load.ticket == restore.ticket; });
    commands_.stopped.push_back(restore.ticket);
  }
  StoreSpeed& speed = stores_[restore.source].speed;
  if (restore.bytes == 0) {
    if (now >= restore.deadline) speed.us_per_byte *= 2;
    return;
  }
  const double elapsed_us = static_cast<double>(now - restore.began) - speed.latency_us;
  Average(&speed.us_per_byte, std::max(1e-5, elapsed_us / static_cast<double>(restore.bytes)));
}

// Stops asking or loading, and lets the cache evict what was loaded.
void StoreLoader::Release(Restore& restore, TimeUs now) {
  if (restore.state == State::kLoading) StopLoading(restore, now);
  if (restore.held.has_value()) kv_.Close(*restore.held);
  restore.state = State::kDone;
  restore.held.reset();
  restore.tokens = {};
}

StoredTokens StoreLoader::End(const Choice& choice, TimeUs now) {
  Restore* restore = Find(choice);
  if (restore == nullptr) return {};
  const StoredTokens tokens = restore->tokens;
  Release(*restore, now);
  std::erase_if(restores_, [restore](const auto& each) { return each.get() == restore; });
  return tokens;
}

bool StoreLoader::GiveUpMemory(TimeUs now) {
  // The newest: those before it start earlier.
  const auto newest = std::find_if(restores_.rbegin(), restores_.rend(),
                                   [](const auto& each) { return each->held.has_value(); });
  if (newest == restores_.rend()) return false;
  Restore& restore = **newest;
  Release(restore, now);
  // What is evicted now can be loaded again when there is room.
  if (restore.tries < kMaxTries) restore.state = State::kAsking;
  return true;
}

void StoreLoader::DropRoot(const BlockHash& root, TimeUs now) {
  for (const std::unique_ptr<Restore>& restore : restores_) {
    if (restore->choice->request->want.root == root) Release(*restore, now);
  }
}

}  // namespace kvasir
