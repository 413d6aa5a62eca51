#include "engine/stores/tail_load.h"

#include <algorithm>
#include <array>
#include <span>
#include <utility>

#include "kv/tails.h"

namespace kvasir {

TailLoad::TailLoad(const KvPrompt& prompt, const Options& options, KvCache& kv,
                   StoreCommands& commands)
    : options_(options),
      kv_(kv),
      commands_(commands),
      root_(prompt.root),
      own_(OwnBlocks::Of(prompt.marks, kUnitTokens).Within(options.block)) {
  const std::span<const TokenId> tokens = TailTokens(prompt, options.block, prompt.tokens.size());
  const uint32_t begin = options.block * kUnitTokens;
  min_rows_ = std::max(kv.MatchTokens(prompt), begin) - begin + 1;
  // Ask only if a tail could add a token to the hit. The prompt's last token is computed anyway.
  if (min_rows_ > tokens.size() || begin + min_rows_ >= prompt.tokens.size()) return;
  // A tail is named by its tokens, and the stored one may be shorter than this prompt's. So the
  // lookup has a name for every length.
  const BlockHash parent = options.block == 0 ? root_ : prompt.names[options.block - 1];
  names_.push_back(parent);
  for (size_t rows = 1; rows <= tokens.size(); ++rows) {
    names_.push_back(ChildHash(parent, tokens.first(rows)));
  }
  stores_ = options.stores;
  for (size_t store = 0; (stores_ >> store) != 0; ++store) {
    if ((stores_ >> store & 1) == 0) continue;
    commands_.finds.push_back({store,
                               {options.ticket, root_, names_, kv.layout().group_count(),
                                /*first=*/min_rows_, /*needed=*/1, options.patience_us},
                               own_});
  }
}

void TailLoad::Take(size_t store, StoreReplies& replies) {
  for (const StoreReplies::Found& found : replies.found) {
    if (found.ticket == options_.ticket && rows_ == 0) RequestLongest(store, found);
  }
  for (StoreLoad& load : replies.loaded) {
    if (load.ticket == options_.ticket) arrived_ = std::move(load);
  }
}

// Loads the longest tail that the store has in all groups. If there is one, the other stores are no
// longer awaited.
void TailLoad::RequestLongest(size_t store, const StoreReplies::Found& found) {
  const uint32_t group_count = kv_.layout().group_count();
  for (uint32_t rows = min_rows_; rows < std::min(names_.size(), found.groups.size()); ++rows) {
    if (found.groups[rows] == (1u << group_count) - 1) rows_ = rows;
  }
  stores_ &= ~(1u << store);
  if (rows_ == 0) return;
  stores_ = 1u << store;
  StoreCommands::Load& command = commands_.loads.emplace_back();
  command.store = store;
  command.load.ticket = options_.ticket;
  command.load.root = root_;
  command.own_root = own_.root;
  command.load.run = names_[0];
  command.load.first = rows_;
  command.load.deadline = options_.deadline;
  for (uint32_t group = 0; group < group_count; ++group) {
    command.blocks.push_back({names_[rows_], group});
  }
}

std::optional<StoreSkip> TailLoad::Insert(const KvPrompt& prompt, TimeUs now) {
  if (stores_ == 0) return StoreSkip::kNone;
  if (!arrived_.has_value()) {
    // The wait begins with the first call, when the full blocks are there and only the tail is
    // missing.
    gives_up_at_ = std::min(gives_up_at_, now + options_.patience_us);
    if (now < gives_up_at_) return std::nullopt;
    return rows_ == 0 ? StoreSkip::kNoAnswer : StoreSkip::kLoadLate;
  }
  if (arrived_->loaded < arrived_->blocks.size()) {
    return now < options_.deadline ? StoreSkip::kLoadFailed : StoreSkip::kLoadLate;
  }
  const uint32_t cached = kv_.MatchTokens(prompt);
  const bool is_appended = Append(prompt, *arrived_);
  if (!is_appended) return StoreSkip::kNoRoom;
  loaded_tokens_ = std::max(kv_.MatchTokens(prompt), cached) - cached;
  return StoreSkip::kNone;
}

// The tail is not protected from eviction, because its choice usually starts in the same plan.
bool TailLoad::Append(const KvPrompt& prompt, StoreLoad& load) {
  const std::optional<SequenceId> held = kv_.Hold(prompt);
  if (!held.has_value()) return false;
  const uint32_t begin = options_.block * kUnitTokens;
  std::array<BlockId, kMaxKvGroups> to_fill{};
  bool appended = false;
  if (kv_.computed(*held) == begin) {
    appended = kv_.AppendStored(*held, prompt.tokens.subspan(begin, rows_), UINT32_MAX,
                                std::span(to_fill).first(load.blocks.size()));
  }
  kv_.Close(*held);
  for (StoreLoad::Block& block : load.blocks) {
    if (!appended || to_fill[block.group] == kNoBlock) continue;
    commands_.copies_in.push_back({block.group, to_fill[block.group], std::move(block.buffer)});
  }
  return appended;
}

}  // namespace kvasir
