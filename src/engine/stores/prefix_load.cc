#include "engine/stores/prefix_load.h"

#include <algorithm>
#include <array>
#include <span>
#include <utility>

namespace kvasir {

PrefixLoad::PrefixLoad(Choice& choice, const Options& options, KvCache& kv,
                       BlocksInFlight& in_flight, StoreCommands& commands)
    : choice_(choice),
      options_(options),
      kv_(kv),
      in_flight_(in_flight),
      commands_(commands),
      first_block_(kv.computed(options.held) / kv.layout().block_tokens),
      next_block_(first_block_),
      heard_at_(options.began) {
  const KvPrompt prompt = choice.prompt();
  in_flight.Add(choice, prompt.names, first_block_, options.end);
  if (!kv.layout().has_states()) {
    RequestRuns();
    return;
  }
  const StateLoad::Options state = {options.store, options.state_ticket,
                                    kv.checkpoints()->SlotForStored(options.held),
                                    options.max_load_blocks, options.deadline};
  const OwnBlocks own = OwnBlocks::Of(prompt.marks, kv.layout().block_tokens);
  state_ = std::make_unique<StateLoad>(
      kv.layout(), StoredState(prompt.root, own, prompt.names.first(options.end)), state, commands);
}

// Requests all missing blocks. No request crosses the end of a run, because a sharded store keeps
// each run on its own nodes.
void PrefixLoad::RequestRuns() {
  const KvLayout& layout = kv_.layout();
  const KvPrompt prompt = choice_.prompt();
  const OwnBlocks own = OwnBlocks::Of(prompt.marks, layout.block_tokens);
  for (uint32_t block = next_block_; block < end();) {
    const uint32_t run = block / kRunBlocks * kRunBlocks;
    StoreCommands::Load& command = commands_.loads.emplace_back();
    command.store = options_.store;
    command.load.ticket = options_.ticket;
    command.load.root = prompt.root;
    command.own_root = own.RootOf(block);
    command.load.run = prompt.names[run];
    command.load.first = block;
    command.load.deadline = options_.deadline;
    uint32_t stop = std::min({end(), run + kRunBlocks, block + options_.max_load_blocks});
    if (block < own.first) stop = std::min(stop, own.first);  // A load has one root.
    for (; block < stop; ++block) {
      for (uint32_t group = 0; group < layout.group_count(); ++group) {
        // A group with a sliding window needs only the blocks of the last window.
        if (block < FirstBlockFor(layout, group, end())) continue;
        command.blocks.push_back({prompt.names[block], group});
      }
    }
  }
}

// Adds the time until the store's latest reply to store_us_. The engine may take that reply a whole
// step later, and only then does the store get its next requests. That wait is left out, or a fast
// store would look slow beside long steps.
void PrefixLoad::TimeReplies(const StoreReplies& replies, TimeUs now) {
  std::optional<TimeUs> last;
  const auto note = [&](TimeUs ended_at) {
    last = std::max(last.value_or(heard_at_), ended_at != 0 ? ended_at : now);
  };
  const auto is_for_state = [this](uint64_t ticket) {
    return state_ != nullptr && state_->HasTicket(ticket);
  };
  for (const StoreReplies::Found& found : replies.found) {
    if (is_for_state(found.ticket)) note(found.ended_at);
  }
  for (const StoreLoad& load : replies.loaded) {
    if (load.ticket == options_.ticket || is_for_state(load.ticket)) note(load.ended_at);
  }
  if (!last.has_value()) return;
  store_us_ += *last - heard_at_;
  heard_at_ = now;
}

void PrefixLoad::Take(StoreReplies& replies, TimeUs now) {
  TimeReplies(replies, now);
  if (state_ != nullptr) state_->Take(replies);
  for (StoreLoad& load : replies.loaded) {
    // A load of an earlier attempt has another deadline.
    if (load.ticket != options_.ticket || load.deadline != options_.deadline) continue;
    if (load.ended_at == 0) load.ended_at = now;
    arrived_.push_back(std::move(load));
  }
}

std::optional<StoreSkip> PrefixLoad::Insert(uint64_t* byte_budget, TimeUs now) {
  const uint64_t bytes_before = bytes_;
  std::optional<StoreSkip> ending;
  if (lacks_state()) ending = InsertState(byte_budget, now);
  if (!ending.has_value()) ending = InsertRuns(byte_budget);
  // Inserting counts as progress even without a new reply. These bytes have waited for the engine
  // and held the store's buffers, so the store is not charged for that time.
  if (bytes_ > bytes_before) heard_at_ = now;
  // With recurrent layers, the load spares tokens only once both the state and all KV are there.
  if (ending == StoreSkip::kNone && state_ != nullptr) {
    kv_.AppendStoredState(options_.held);
    loaded_tokens_ = uint64_t{end() - options_.cached} * kv_.layout().block_tokens;
  }
  // What has arrived and only waits for the next plan is not late.
  if (!ending.has_value() && now >= options_.deadline && *byte_budget > 0) {
    return StoreSkip::kLoadLate;
  }
  return ending;
}

// Copies in the pieces that have arrived. After the last one, asks for the KV before the state.
std::optional<StoreSkip> PrefixLoad::InsertState(uint64_t* byte_budget, TimeUs now) {
  const uint64_t bytes = state_->CopyIn(*byte_budget);
  *byte_budget -= std::min(*byte_budget, bytes);
  bytes_ += bytes;
  if (state_->missing()) {
    return now < options_.deadline ? StoreSkip::kLoadFailed : StoreSkip::kLoadLate;
  }
  if (!state_->complete()) return std::nullopt;
  if (next_block_ >= end()) return StoreSkip::kNone;
  RequestRuns();
  return std::nullopt;
}

// Inserts the replies in the prompt's order. One that has come early waits in arrived_.
std::optional<StoreSkip> PrefixLoad::InsertRuns(uint64_t* byte_budget) {
  while (*byte_budget > 0) {
    const auto arrived = std::find_if(arrived_.begin(), arrived_.end(), [&](const StoreLoad& each) {
      return each.first == next_block_;
    });
    if (arrived == arrived_.end()) break;
    StoreLoad load = std::move(*arrived);
    arrived_.erase(arrived);
    const uint64_t bytes_before = bytes_;
    uint32_t next = 0;
    while (next < load.loaded) {
      const bool is_inserted = InsertBlock(load, &next);
      if (!is_inserted) break;
    }
    in_flight_.Remove(choice_, choice_.prompt().names, load.first, next_block_);
    *byte_budget -= std::min(*byte_budget, bytes_ - bytes_before);
    if (next < load.blocks.size()) {
      // If the store has delivered everything, it was the cache that had no room.
      if (load.loaded == load.blocks.size()) return StoreSkip::kNoRoom;
      return load.ended_at >= load.deadline ? StoreSkip::kLoadLate : StoreSkip::kLoadFailed;
    }
    if (next_block_ >= end()) return StoreSkip::kNone;
  }
  return std::nullopt;
}

// Inserts the block that begins with load.blocks[*next], in all groups, and moves *next past it.
// False if the block did not arrive in all its groups, or if there is no memory for it.
bool PrefixLoad::InsertBlock(StoreLoad& load, uint32_t* next) {
  const KvLayout& layout = kv_.layout();
  uint32_t groups = 0, stop = *next;
  while (stop < load.blocks.size() && load.blocks[stop].name == load.blocks[*next].name) {
    groups |= 1u << load.blocks[stop].group;
    ++stop;
  }
  if (stop > load.loaded) return false;
  std::array<BlockId, kMaxKvGroups> to_fill{};
  const std::span<const TokenId> tokens = choice_.sequence->known().subspan(
      size_t{next_block_} * layout.block_tokens, layout.block_tokens);
  const bool is_appended = kv_.AppendStored(options_.held, tokens, groups,
                                            std::span(to_fill).first(layout.group_count()));
  if (!is_appended) return false;
  bool filled = false;  // The cache may have had the block in some groups, or in all.
  for (; *next < stop; ++*next) {
    StoreLoad::Block& block = load.blocks[*next];
    bytes_ += layout.block_bytes(block.group);
    if (to_fill[block.group] == kNoBlock) continue;
    commands_.copies_in.push_back({block.group, to_fill[block.group], std::move(block.buffer)});
    filled = true;
  }
  ++next_block_;
  // With recurrent layers, Insert counts all tokens at the end of the load.
  if (!filled || state_ != nullptr) return true;
  // The prompt's last token is computed anyway, because its logits are needed.
  const bool has_last_token = next_block_ * layout.block_tokens == choice_.known_tokens();
  loaded_tokens_ += layout.block_tokens - (has_last_token ? 1 : 0);
  return true;
}

void PrefixLoad::Stop(StorePrices& prices, TimeUs now) {
  if (state_ != nullptr) state_->Stop();
  const bool whole = next_block_ >= end();
  if (!whole) {
    in_flight_.Remove(choice_, choice_.prompt().names, next_block_, end());
    std::erase_if(commands_.loads,
                  [&](const auto& each) { return each.load.ticket == options_.ticket; });
    commands_.stopped.push_back(options_.ticket);
  }
  // The rest updates the store's measured speed.
  if (is_extra()) return;
  const bool overdue = now >= options_.deadline;
  if (!whole && !overdue) return;  // A failed connection's timeout is no transfer time.
  if (!whole) store_us_ += std::max<TimeUs>(0, options_.deadline - heard_at_);
  // The few pieces before a missing one say nothing of the speed, and would rule out the next state.
  if (bytes_ > 0 && !state_is_missing()) {
    prices.MeasureLoad(options_.store, bytes_, store_us_);
  } else if (overdue && 2 * store_us_ >= options_.deadline - options_.began) {
    // There is nothing to measure, but the store itself has used at least half of the time.
    prices.HalveSpeed(options_.store, store_us_);
  }
}

bool PrefixLoad::KeptUp(const StorePrices& prices) const {
  return static_cast<double>(store_us_) < prices.ComputeUs(first_block_, next_block_);
}

}  // namespace kvasir
