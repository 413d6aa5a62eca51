#include "kv/kv_cache.h"

#include <algorithm>
#include <cmath>
#include <utility>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr StateCounts kRunningStates = {.slots = 1, .computing = 1};  // The least for a sequence.

Status ValidateOptions(const KvCache::Options& options) {
  KV_RETURN_IF_ERROR(options.layout.Validate());
  if (options.max_sequences == 0 || options.max_sequences > 65536) {
    return InvalidArgument("at most {} sequences at once; 1 to 65536 are possible",
                           options.max_sequences);
  }
  if (options.max_sequence_tokens == 0 || options.max_sequence_tokens > (1u << 30)) {
    return InvalidArgument("sequences of at most {} tokens; 1 to {} are possible",
                           options.max_sequence_tokens, 1u << 30);
  }
  if (options.block_counts.size() != options.layout.groups.size()) {
    return InvalidArgument("KV block counts for {} groups, but the layout has {}",
                           options.block_counts.size(), options.layout.groups.size());
  }
  for (const uint32_t count : options.block_counts) {
    if (count == 0 || count > kMaxKvBlocks) {
      return InvalidArgument("{} KV blocks in a group; 1 to {} are possible", count, kMaxKvBlocks);
    }
  }
  return OkStatus();
}

// The numbers of blocks by group, and after them that of slots for states.
std::vector<uint32_t> StoredBlockCounts(const KvCache::Options& options) {
  std::vector<uint32_t> counts = options.block_counts;
  if (options.layout.has_states()) {
    counts.push_back(options.states.slots == 0 ? options.max_sequences : options.states.slots);
  }
  return counts;
}

KvBudget BudgetOf(const KvCache::Options& options) {
  const KvLayout& layout = options.layout;
  std::vector<KvBudget::Pool> pools;
  for (uint32_t group = 0; group < layout.group_count(); ++group) {
    pools.push_back({options.block_counts[group], layout.block_bytes(group)});
  }
  if (layout.has_states()) {
    const uint32_t computing = options.states.computing;
    pools.push_back({StoredBlockCounts(options).back(), layout.state_slot_bytes()});
    pools.push_back({computing == 0 ? options.max_sequences : computing,
                     options.shared_bytes == 0 ? 0 : layout.state.inputs_bytes});
  }
  return {pools, options.shared_bytes};
}

// What a prompt may reuse: its last token must be computed.
size_t MaxHitOf(const KvPrompt& prompt) {
  return prompt.tokens.empty() ? 0
                               : std::min<size_t>(prompt.tokens.size() - 1, prompt.max_hit_tokens);
}

}  // namespace

std::string_view KvStrategyName(KvStrategy strategy) {
  constexpr std::string_view kNames[] = {"static", "dynamic", "shared", "paged"};
  return kNames[static_cast<size_t>(strategy)];
}

std::optional<KvStrategy> KvStrategyFromName(std::string_view name) {
  for (const KvStrategy strategy : kAllKvStrategies) {
    if (name == KvStrategyName(strategy)) return strategy;
  }
  return std::nullopt;
}

StatusOr<std::unique_ptr<KvCache>> KvCache::Create(const Options& options) {
  KV_RETURN_IF_ERROR(ValidateOptions(options));
  return std::unique_ptr<KvCache>(new KvCache(options));
}

KvCache::KvCache(const Options& options)
    : layout_(options.layout),
      strategy_(options.strategy),
      max_sequence_tokens_(options.max_sequence_tokens),
      blocks_(
          {layout_.block_tokens, StoredBlockCounts(options), options.max_sequences, options.evict},
          BudgetOf(options)),
      tree_(blocks_.tree()),
      pins_(layout_, blocks_, max_sequence_tokens_),
      listing_(layout_, blocks_, pins_),
      sequences_(options.max_sequences) {
  const uint32_t capacity = BlocksFor(max_sequence_tokens_);
  path_.reserve(size_t{capacity} + 1);
  for (uint32_t i = options.max_sequences; i > 0; --i) free_sequences_.push_back(i - 1);
  for (Sequence& sequence : sequences_) {
    for (uint32_t group = 0; group < group_count(); ++group) sequence.tables.emplace_back(capacity);
    sequence.tail_tokens.reserve(layout_.block_tokens);
  }
  if (!layout_.has_states()) return;
  checkpoints_ = std::make_unique<Checkpoints>(
      layout_, blocks_, counters_.evictions,
      Checkpoints::Options{options.max_sequences, max_sequence_tokens_});
}

uint32_t KvCache::FullBlocks(const Sequence& sequence) const {
  return (sequence.computed - static_cast<uint32_t>(sequence.tail_tokens.size())) /
         layout_.block_tokens;
}

uint32_t KvCache::open_sequences() const {
  return static_cast<uint32_t>(sequences_.size() - free_sequences_.size());
}

uint32_t KvCache::max_computing() const {
  return checkpoints_ ? checkpoints_->max_computing() : static_cast<uint32_t>(sequences_.size());
}

uint32_t KvCache::passed_blocks(SequenceId id) const {
  return (checkpoints_ ? checkpoints_->state_tokens(id) : computed(id)) / layout_.block_tokens;
}

KvView KvCache::view(SequenceId id) const {
  const Sequence& sequence = At(id);
  KvView view;
  for (uint32_t group = 0; group < group_count(); ++group) {
    view.blocks[group] = sequence.tables[group].ids();
  }
  view.sequence = id;
  view.newest_keys_complete =
      layout_.staged() && sequence.computed - sequence.quantized == kUnitTokens;
  if (checkpoints_) view.state = checkpoints_->view(id);
  return view;
}

uint32_t KvCache::max_guessed_rows(SequenceId id) const {
  if (!layout_.staged() && !checkpoints_) return UINT32_MAX;
  return kUnitTokens - 1 - computed(id) % kUnitTokens;
}

uint32_t KvCache::MatchTokens(const KvPrompt& prompt) const {
  return FindHit(prompt, MaxHitOf(prompt));
}

// As FindPrefix; the nodes go to path_.
uint32_t KvCache::FindHit(const KvPrompt& prompt, size_t limit) const {
  const uint32_t tokens = FindPrefix(tree_, layout_, prompt, limit, &path_);
  const uint32_t surplus = whole_hits_ ? tokens % layout_.block_tokens : 0;
  return surplus == 0 ? tokens : FindHit(prompt, tokens - surplus);
}

uint32_t KvCache::MatchKvTokens(const KvPrompt& prompt) const {
  const uint32_t cached = FindCachedTokens(tree_, layout_, prompt, MaxHitOf(prompt), &path_);
  return CutToWindows(tree_, layout_, cached, &path_);
}

uint32_t KvCache::Continuation(SequenceId id, std::span<const TokenId> next,
                               std::span<TokenId> out) const {
  const Sequence& sequence = At(id);
  // Until a member has filled the block with its mark, the branches below are other members' too.
  const bool is_among_members =
      !tree_.member(sequence.tail).has_value() && FindMemberMark(sequence.marks) != nullptr;
  if (is_among_members) return 0;
  return FindContinuation(tree_, sequence.tail, sequence.tail_tokens, next, out);
}

// The life of a sequence.

std::optional<SequenceId> KvCache::TakeSequence() {
  if (free_sequences_.empty()) return std::nullopt;
  const SequenceId id{free_sequences_.back()};
  free_sequences_.pop_back();
  sequences_[Index(id)].open = true;
  return id;
}

std::optional<SequenceId> KvCache::Open(const KvPrompt& prompt, uint32_t max_tokens, bool reuse) {
  KV_CHECK_LE(prompt.tokens.size(), max_sequence_tokens_);
  const std::optional<SequenceId> id = TakeSequence();
  if (!id.has_value()) return std::nullopt;
  const uint32_t token_count = FindHit(prompt, reuse ? MaxHitOf(prompt) : 0);
  Start(At(*id), prompt, token_count);
  if (checkpoints_) checkpoints_->Open(*id, prompt, At(*id).tail);
  At(*id).max_tokens = max_tokens == 0 ? max_sequence_tokens_ : max_tokens;
  At(*id).min_tokens = ReservedTokens(max_tokens);
  for (const NodeId node : path_) tree_.NoteUse(node);
  if (!prompt.counted) return id;
  ++counters_.queries;
  counters_.query_tokens += prompt.tokens.size();
  if (token_count > 0) ++counters_.hits;
  counters_.hit_tokens += token_count;
  return id;
}

// The tokens for which the strategy reserves blocks when a sequence starts.
uint32_t KvCache::ReservedTokens(uint32_t max_tokens) const {
  if (strategy_ == KvStrategy::kPaged) return 0;
  return strategy_ == KvStrategy::kStatic ? max_tokens_alone()
                                          : std::min(max_tokens, max_tokens_alone());
}

// Gives a new sequence the first `token_count` tokens of the prompt, whose nodes are in path_.
void KvCache::Start(Sequence& sequence, const KvPrompt& prompt, uint32_t token_count) {
  const uint32_t full_blocks = token_count / layout_.block_tokens;
  sequence.root = tree_.AcquireRoot(prompt.root);
  sequence.tail = full_blocks == 0 ? sequence.root : path_[full_blocks - 1];
  sequence.computed = token_count;
  sequence.quantized = token_count;
  sequence.names = prompt.names;
  sequence.marks = prompt.marks;
  sequence.min_tokens = sequence.max_tokens = 0;
  sequence.computes = true;
  sequence.expected = prompt.counted && !prompt.places.transient;
  sequence.transient = prompt.places.transient;
  sequence.is_cleared = prompt.is_cleared;
  sequence.ends.places = prompt.places;
  sequence.began = false;
  sequence.hit = tree_.block(sequence.tail, 0);
  const std::span<const TokenId> tail =
      prompt.tokens.first(token_count).subspan(size_t{full_blocks} * layout_.block_tokens);
  sequence.tail_tokens.assign(tail.begin(), tail.end());
  for (uint32_t group = 0; group < group_count(); ++group) {
    const uint32_t first = layout_.FirstNeeded(group, token_count);
    for (uint32_t i = 0; i < path_.size(); ++i) {
      if (i < first) {
        sequence.tables[group].AppendAbsent();
        continue;
      }
      const BlockId block = tree_.block(path_[i], group);
      blocks_.AddReference(group, block);
      sequence.tables[group].Append(block);
    }
  }
  if (group_count() == 1) return;
  sequence.ends = {.places = prompt.places,
                   .fork = DivergedAt(prompt).value_or(KvDivergence{}).at,
                   .prompt = static_cast<uint32_t>(prompt.tokens.size())};
  // This also renews the window of the system prompt if the hit goes far beyond it.
  for (const NodeId node : path_) KeepWindows(sequence, node);
}

void KvCache::KeepState(SequenceId id) {
  if (checkpoints_) checkpoints_->KeepCurrent(id, At(id).tail);
}

void KvCache::NoteFork(SequenceId id, uint32_t tokens) {
  if (checkpoints_) checkpoints_->NoteFork(id, tokens);
  Sequence& sequence = At(id);
  if (group_count() == 1 || tokens <= sequence.ends.fork) return;
  sequence.ends.fork = tokens;
  RenewWindows(sequence, sequence.tail);
}

// Gives the window blocks of one of the sequence's nodes their worth.
void KvCache::KeepWindows(const Sequence& sequence, NodeId node) {
  const uint32_t index = tree_.depth(node) / layout_.block_tokens;
  for (uint32_t group = 1; group < group_count(); ++group) {
    if (tree_.block(node, group) == kNoBlock) continue;
    uint32_t worth = sequence.ends.WorthOf(layout_, group, index);
    if (budget().shared() && sequence.ends.Protects(layout_, group, index))
      worth |= kProtectedWorth;
    if (worth > 0) blocks_.RaiseWorth(node, group, worth);
  }
}

// The sequence ends in the node `last`. The windows at its other ends are renewed too: the
// eviction of others has raised the ranks while it ran.
void KvCache::KeepLastWindows(Sequence& sequence, NodeId last) {
  if (group_count() == 1) return;
  sequence.ends.answer = std::min(sequence.computed, tree_.end(last));
  if (sequence.began && sequence.ends.places.continued) EndEarlierProtections(sequence, last);
  RenewWindows(sequence, last);
}

// The windows of a chat's earlier turns become spare, except where several hits have ended and the
// tree branches: other chats begin there.
void KvCache::EndEarlierProtections(const Sequence& sequence, NodeId last) {
  uint32_t shared_end = UINT32_MAX;
  for (NodeId node = last; node != sequence.root; node = tree_.parent(node)) {
    const NodeId parent = tree_.parent(node);
    if (tree_.hit_ends(parent) > 1 && tree_.older_sibling(tree_.newest_child(parent)) != kNoNode) {
      shared_end = tree_.depth(node);
    }
    for (uint32_t group = 1; group < group_count(); ++group) {
      if (tree_.depth(node) / layout_.block_tokens >= layout_.FirstNeeded(group, shared_end))
        continue;
      blocks_.EndProtection(node, group);
    }
  }
}

void KvCache::RenewWindows(const Sequence& sequence, NodeId last) {
  path_.clear();
  for (NodeId node = last; node != sequence.root; node = tree_.parent(node)) path_.push_back(node);
  // First to last, so that of equal ranks the block that is farthest from its end is evicted first.
  for (size_t i = path_.size(); i-- > 0;) KeepWindows(sequence, path_[i]);
}

std::optional<SequenceId> KvCache::Fork(SequenceId id, std::vector<KvCopy>* copies) {
  Sequence& source = At(id);
  if (checkpoints_ && !checkpoints_->CanFork()) return std::nullopt;
  const std::optional<SequenceId> fork = TakeSequence();
  if (!fork.has_value()) return std::nullopt;
  source.reserved = 0;  // The partial block has two owners now: neither may write to it.
  Sequence& sequence = At(*fork);
  sequence.root = tree_.AcquireRoot(tree_.hash(source.root));
  sequence.tail = source.tail;
  sequence.computed = source.computed;
  sequence.quantized = source.quantized;
  sequence.min_tokens = source.min_tokens;
  sequence.max_tokens = source.max_tokens;
  sequence.names = source.names;
  sequence.marks = source.marks;
  sequence.ends = source.ends;
  sequence.expected = source.expected;
  sequence.transient = source.transient;
  sequence.is_cleared = source.is_cleared;
  sequence.began = true;
  sequence.hit = source.hit;
  sequence.turn = source.turn;
  sequence.tail_tokens.assign(source.tail_tokens.begin(), source.tail_tokens.end());
  for (uint32_t group = 0; group < group_count(); ++group) {
    const BlockTable& from = source.tables[group];
    for (uint32_t i = 0; i < BlocksFor(source.computed); ++i) {
      if (i < from.first_held()) {
        sequence.tables[group].AppendAbsent();
      } else {
        blocks_.AddReference(group, from.id(i));
        sequence.tables[group].Append(from.id(i));
      }
    }
  }
  if (layout_.staged()) {
    copies->push_back({KvCopy::What::kNewestKeys, 0, Index(id), Index(*fork)});
  }
  if (checkpoints_) checkpoints_->Fork(id, *fork, copies);
  return fork;
}

void KvCache::Close(SequenceId id) {
  Sequence& sequence = At(id);
  // No prompt could match a partial block from its first mark on.
  const size_t tail = sequence.tail_tokens.size();
  sequence.tail_tokens.resize(TokensBeforeMark(sequence.marks, sequence.computed - tail, tail));
  sequence.computed -= static_cast<uint32_t>(tail - sequence.tail_tokens.size());
  const bool partial = !sequence.tail_tokens.empty() && !layout_.staged();
  const NodeId last = partial ? NamePartialBlock(sequence) : sequence.tail;
  KeepLastWindows(sequence, last);
  if (checkpoints_) checkpoints_->Close(id, sequence.tail);
  if (!sequence.transient) {
    if (sequence.began) EndTurn(sequence, last);
    for (const BlockId block : sequence.tables[0].ids()) blocks_.set_transient(block, false);
  }
  // Release window groups first: a node that is unreferenced in group 0 must be unreferenced
  // everywhere. Release the last block first: of equal ranks it is then evicted first, and is the
  // smallest loss.
  for (uint32_t group = group_count(); group-- > 0;) {
    BlockTable& table = sequence.tables[group];
    while (table.held_count() > 0) blocks_.RemoveReference(group, table.RemoveLast());
    table.Clear();
  }
  tree_.ReleaseRoot(sequence.root);
  sequence.tail_tokens.clear();
  sequence.names = {};
  sequence.marks = {};
  sequence.reserved = 0;
  sequence.open = false;
  free_sequences_.push_back(Index(id));
}

void KvCache::DropRoot(const BlockHash& root) {
  // The root itself goes with its last block.
  while (const std::optional<NodeId> found = tree_.FindRoot(root)) {
    NodeId node = *found;
    while (tree_.has_children(node)) node = tree_.newest_child(node);
    if (node == *found) return;
    KV_CHECK(tree_.unreferenced(node, 0));
    blocks_.Forget(node);
  }
}

void KvCache::HideUsed(const BlockHash& root) {
  for (Sequence& sequence : sequences_) {
    if (!sequence.open) continue;
    const KvMark* const mark = FindMemberMark(sequence.marks);
    const bool is_members = mark != nullptr && mark->follows_named_prompt && mark->name == root;
    if (!is_members && tree_.hash(sequence.root) != root) continue;
    sequence.is_cleared = true;
    for (const BlockId block : sequence.tables[0].ids()) {
      const NodeId node = tree_.owner(0, block);
      if (node != kNoNode && tree_.IsUnderAny(node, {&root, 1})) tree_.set_cleared(node, true);
    }
  }
}

void KvCache::SetLimit(uint64_t bytes) {
  blocks_.budget().set_limit_bytes(bytes);
  blocks_.EvictUntilFree(0, 0, counters_.evictions);
}

uint64_t KvCache::unneeded_blocks() const {
  if (!budget().shared()) return free_blocks(0);
  return (free_blocks(0) * layout_.block_bytes(0) + blocks_.spare_bytes()) / layout_.block_bytes();
}

// Reserving.

bool KvCache::NeedsCopy(const Sequence& sequence, uint32_t group) const {
  if (sequence.tail_tokens.empty()) return false;
  const BlockId tail = sequence.tables[group].id(FullBlocks(sequence));
  return blocks_.is_cached(group, tail) || blocks_.references(group, tail) > 1;
}

// Whether the partial block is a cached leaf that this sequence has as a whole and nothing else uses.
// The sequence may then continue in that block if the tree forgets the leaf. Little is lost: the leaf's
// tokens are found again when the block is full or the sequence closed.
bool KvCache::TakesLeafOver(const Sequence& sequence) const {
  if (sequence.tail_tokens.empty()) return false;
  const BlockId tail = sequence.tables[0].id(FullBlocks(sequence));
  const NodeId node = tree_.owner(0, tail);
  return node != kNoNode && blocks_.references(0, tail) == 1 && !tree_.is_full(node) &&
         tree_.tokens(node).size() <= sequence.tail_tokens.size();
}

// The entries that the sequence's table of a group must have to compute `token_count` more tokens.
uint32_t KvCache::TableSize(const Sequence& sequence, uint32_t token_count, uint32_t group) const {
  const uint64_t at_once = layout_.HeldBlocks(group, sequence.min_tokens, /*step_tokens=*/1);
  const uint64_t in_advance = std::min<uint64_t>(BlocksFor(sequence.min_tokens),
                                                 sequence.tables[group].first_held() + at_once);
  return std::max(BlocksFor(sequence.computed + token_count), static_cast<uint32_t>(in_advance));
}

// What the sequence needs from each group for `token_count` more tokens. False if it cannot be had.
bool KvCache::PlanDemands(SequenceId id, uint32_t token_count, std::span<Demand> demands) const {
  const Sequence& sequence = At(id);
  uint64_t claimed = 0;
  if (checkpoints_ && !checkpoints_->Claim(id, sequence.computed + token_count, &claimed))
    return false;
  for (uint32_t group = 0; group < group_count(); ++group) {
    const uint32_t size = sequence.tables[group].size();
    demands[group] = {.fresh = std::max(TableSize(sequence, token_count, group), size) - size,
                      .take = TakesLeafOver(sequence)};
    if (demands[group].fresh > blocks_.available_count(group, claimed)) return false;
    claimed += demands[group].fresh * budget().block_bytes(group);
  }
  for (uint32_t group = 0; group < group_count(); ++group) {
    Demand& demand = demands[group];
    if (demand.take || !NeedsCopy(sequence, group)) continue;
    const uint64_t bytes = budget().block_bytes(group);
    demand.copy = demand.fresh < blocks_.available_count(group, claimed - demand.fresh * bytes);
    if (demand.copy) {
      claimed += bytes;
      continue;
    }
    // One block is missing, for the copy. If only the tree shares the partial block, the tree gives it
    // up, so that a sequence that fits alone never waits for itself.
    const BlockId tail = sequence.tables[group].id(FullBlocks(sequence));
    if (!blocks_.is_cached(group, tail) || blocks_.references(group, tail) != 1) return false;
    demand.take = true;
  }
  return true;
}

bool KvCache::FitsAlone(const Sequence& sequence, uint32_t token_count) const {
  uint64_t bytes = StateBytes(layout_, kRunningStates);
  for (uint32_t group = 0; group < group_count(); ++group) {
    const uint32_t held =
        TableSize(sequence, token_count, group) - sequence.tables[group].first_held();
    if (held > block_count(group)) return false;
    bytes += held * budget().block_bytes(group);
  }
  return !budget().shared() || bytes <= budget().total_bytes();
}

// The usual case of a stream: the tokens fit into blocks that are the sequence's alone.
bool KvCache::HasOwnRoom(const Sequence& sequence, uint32_t token_count) const {
  const size_t tail_tokens = sequence.tail_tokens.size();
  if (checkpoints_ || sequence.min_tokens > 0 || tail_tokens == 0 ||
      tail_tokens + token_count > layout_.block_tokens)
    return false;
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (NeedsCopy(sequence, group)) return false;
  }
  return true;
}

bool KvCache::Reserve(SequenceId id, uint32_t token_count, std::vector<KvCopy>* copies) {
  Sequence& sequence = At(id);
  KV_CHECK_LE(token_count, max_sequence_tokens_ - sequence.computed);
  sequence.reserved = 0;
  if (checkpoints_) checkpoints_->EndReservation(id);
  if (token_count == 0 || HasOwnRoom(sequence, token_count)) {
    sequence.reserved = token_count;
    return true;
  }
  const uint32_t end = sequence.computed + token_count;
  std::array<Demand, kMaxKvGroups> demands{};
  while (!PlanDemands(id, token_count, demands)) {
    if (open_sequences() > 1 || !FitsAlone(sequence, token_count) || !pins_.DropFirst()) {
      ++counters_.failed_reserves;
      return false;
    }
    ++counters_.dropped_pins;
  }
  const uint32_t tail = FullBlocks(sequence);
  blocks_.set_taker({sequence.expected, sequence.hit});
  for (uint32_t group = 0; group < group_count(); ++group) {
    const Demand& demand = demands[group];
    BlockTable& table = sequence.tables[group];
    // Taking the node in group 0 has taken its other blocks from the tree as well.
    const bool copy = demand.copy && NeedsCopy(sequence, group);
    blocks_.EvictUntilFree(group, demand.fresh + (copy ? 1 : 0), counters_.evictions);
    if (demand.take) {
      const NodeId node = tree_.owner(group, table.id(tail));
      if (node != kNoNode && group == 0) blocks_.EvictDescendants(node, counters_.evictions);
      if (node != kNoNode) blocks_.Forget(node, group);
      if (node != kNoNode) ++(group == 0 ? counters_.taken_leaves : counters_.evictions[group]);
    } else if (copy) {
      CopyTail(sequence, group, copies);
    }
    for (uint32_t i = 0; i < demand.fresh; ++i) table.Append(blocks_.Allocate(group));
    KV_CHECK(!NeedsCopy(sequence, group));
  }
  if (checkpoints_) checkpoints_->Reserve(id, end);
  blocks_.set_taker({});
  sequence.reserved = token_count;
  return true;
}

void KvCache::CopyTail(Sequence& sequence, uint32_t group, std::vector<KvCopy>* copies) {
  const BlockId copy = blocks_.Allocate(group);
  const BlockId old = sequence.tables[group].Replace(FullBlocks(sequence), copy);
  copies->push_back({KvCopy::What::kBlock, group, Index(old), Index(copy)});
  blocks_.RemoveReference(group, old);
  ++counters_.copies;
}

uint32_t KvCache::max_tokens_alone() const {
  uint64_t tokens = max_sequence_tokens_;
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (layout_.HeldBlocks(group, tokens, layout_.block_tokens) > block_count(group)) {
      tokens = layout_.SequenceTokens(block_count(group));
    }
  }
  const uint64_t total = budget().total_bytes();
  const uint64_t bytes = total - std::min(total, StateBytes(layout_, kRunningStates));
  if (budget().shared() && KvSequenceBytes(layout_, tokens, layout_.block_tokens) > bytes) {
    tokens = KvSequenceTokens(layout_, bytes, layout_.block_tokens);
  }
  return static_cast<uint32_t>(tokens);
}

// Committing.

void KvCache::Commit(SequenceId id, std::span<const TokenId> tokens) {
  Sequence& sequence = At(id);
  KV_CHECK_LE(tokens.size(), sequence.reserved);
  sequence.reserved = 0;
  if (!tokens.empty() && !sequence.began) BeginTurn(sequence);
  counters_.committed_tokens += tokens.size();
  const bool staged = layout_.staged();
  for (const TokenId token : tokens) {
    // A staged unit is final when the step that computed a later token has quantized it.
    if (staged && sequence.tail_tokens.size() == layout_.block_tokens) NameFullBlock(sequence);
    sequence.tail_tokens.push_back(token);
    ++sequence.computed;
    if (!staged && sequence.tail_tokens.size() == layout_.block_tokens) NameFullBlock(sequence);
  }
  if (!tokens.empty()) {
    const uint32_t final_tokens = (sequence.computed - 1) / kUnitTokens * kUnitTokens;
    sequence.quantized = std::max(sequence.quantized, final_tokens);
  }
  if (checkpoints_) {
    if (tokens.empty()) checkpoints_->EndReservation(id);
    checkpoints_->Commit(id, sequence.computed, sequence.tail);
  }
  DropOutsideWindows(sequence);
}

// A sequence may be preempted before its first step, so its hit counts only once it computes.
void KvCache::BeginTurn(Sequence& sequence) {
  sequence.began = true;
  if (sequence.transient) return;  // Documents must not make the chats look old.
  tree_.turns().BeginTurn(sequence.names, FullBlocks(sequence));
  if (sequence.hit != kNoBlock) tree_.NoteHitEnd(sequence.tail);
  // Where several hits end, the time between them is not that of one chat.
  sequence.turn =
      blocks_.pace().BeginTurn(tree_.hit_ends(sequence.tail) <= 2 ? sequence.hit : kNoBlock);
  sequence.turn.is_last = !sequence.ends.places.continued;
}

void KvCache::EndTurn(const Sequence& sequence, NodeId last) {
  uint64_t bytes = layout_.state_slot_bytes();
  for (uint32_t group = 0; group < group_count(); ++group) {
    bytes += sequence.tables[group].held_count() * budget().block_bytes(group);
  }
  blocks_.pace().EndTurn(sequence.turn, sequence.tables[0].ids(), bytes);
  const bool divisible = !checkpoints_ && last != sequence.root &&
                         sequence.computed <= 2 * uint64_t{layout_.max_window()};
  blocks_.set_divisible_end(divisible ? last : kNoNode);
}

// Keeps the windows before the end of the last named block, which is where other prompts can join.
void KvCache::DropOutsideWindows(Sequence& sequence) {
  const uint32_t named = FullBlocks(sequence) * layout_.block_tokens;
  for (uint32_t group = 1; group < group_count(); ++group) {
    BlockTable& table = sequence.tables[group];
    const uint32_t first = layout_.FirstNeeded(group, named);
    while (table.first_held() < first) blocks_.RemoveReference(group, table.DropFirst());
  }
}

// The name of the block with these tokens that follows the sequence's named ones.
BlockHash KvCache::NextName(const Sequence& sequence, std::span<const TokenId> tokens) const {
  const uint32_t index = FullBlocks(sequence);
  const bool full = tokens.size() == layout_.block_tokens;
  if (full && index < sequence.names.size()) return sequence.names[index];
  return ChildHash(tree_.hash(sequence.tail), tokens,
                   MarksWithin(sequence.marks, tree_.end(sequence.tail), tokens.size()));
}

// The block of the tail tokens is full: others can find it from now on.
void KvCache::NameFullBlock(Sequence& sequence) {
  const BlockHash name = NextName(sequence, sequence.tail_tokens);
  if (const auto twin = tree_.FindChild(sequence.tail, name, sequence.tail_tokens)) {
    UseTwin(sequence, *twin);
  } else {
    sequence.tail = InsertTail(sequence, name);
    ++counters_.published_blocks;
  }
  sequence.tail_tokens.clear();
  KeepWindows(sequence, sequence.tail);
}

// A request that came after the clear has sent the node's tokens again, so it is that request's now.
void KvCache::NoteUseOfTwin(const Sequence& sequence, NodeId twin) {
  if (!sequence.is_cleared) tree_.set_cleared(twin, false);
}

// Another sequence computed the same block first. The bytes are equal, so this one continues with the
// first block and its own is free again.
void KvCache::UseTwin(Sequence& sequence, NodeId twin) {
  const uint32_t index = FullBlocks(sequence);
  ++counters_.duplicate_blocks;
  for (uint32_t group = 0; group < group_count(); ++group) {
    const BlockId own = sequence.tables[group].id(index);
    const BlockId cached = tree_.block(twin, group);
    KV_CHECK_NE(own, cached);
    if (cached == kNoBlock) {  // The cached one was evicted.
      blocks_.Attach(twin, group, own);
      continue;
    }
    blocks_.AddReference(group, cached);
    blocks_.RemoveReference(group, sequence.tables[group].Replace(index, cached));
  }
  sequence.tail = twin;
  tree_.NoteUse(twin);
  NoteUseOfTwin(sequence, twin);
}

// Adds a node with the tail tokens and their blocks, which the tree references from then on.
NodeId KvCache::InsertTail(const Sequence& sequence, const BlockHash& name) {
  std::array<BlockId, kMaxKvGroups> blocks{};
  for (uint32_t group = 0; group < group_count(); ++group) {
    blocks[group] = sequence.tables[group].id(FullBlocks(sequence));
    KV_CHECK_NE(blocks[group], kNoBlock);
  }
  return InsertNode(sequence, name, sequence.tail_tokens, blocks);
}

// Adds a node after the sequence's last one, with these blocks of KV and without a state.
NodeId KvCache::InsertNode(const Sequence& sequence, const BlockHash& name,
                           std::span<const TokenId> tokens,
                           std::array<BlockId, kMaxKvGroups> blocks) {
  std::fill(blocks.begin() + group_count(), blocks.end(), kNoBlock);
  const NodeId node = blocks_.Insert(
      sequence.tail, name, tokens, std::span(blocks).first(blocks_.group_count()), sequence.marks);
  blocks_.set_transient(blocks[0], sequence.transient);
  tree_.set_cleared(node, sequence.is_cleared);
  return node;
}

// When a sequence ends, caches its partial block as a leaf, unless a cached block begins with it.
// Returns the node that has its tokens.
NodeId KvCache::NamePartialBlock(const Sequence& sequence) {
  const std::span<const TokenId> tokens = sequence.tail_tokens;
  const NodeId owner = tree_.owner(0, sequence.tables[0].id(FullBlocks(sequence)));
  if (owner != kNoNode) return owner;  // It is cached as it is.
  const auto cached = tree_.LongestPartialMatch(sequence.tail, tokens);
  if (cached.has_value() && cached->token_count == tokens.size()) return cached->node;
  const BlockHash name = ChildHash(tree_.hash(sequence.tail), tokens);
  const std::optional<NodeId> twin = tree_.FindChild(sequence.tail, name, tokens);
  return twin.has_value() ? *twin : InsertTail(sequence, name);
}

// Blocks from a store.

std::optional<SequenceId> KvCache::Hold(const KvPrompt& prompt) {
  if (free_sequences_.empty()) return std::nullopt;
  uint32_t token_count = MatchKvTokens(prompt);
  // Fewer tokens need other window blocks.
  token_count =
      CutToWindows(tree_, layout_, token_count - token_count % layout_.block_tokens, &path_);
  const std::optional<SequenceId> id = TakeSequence();
  Start(At(*id), prompt, token_count);
  At(*id).computes = false;
  return id;
}

bool KvCache::AppendStored(SequenceId id, std::span<const TokenId> tokens, uint32_t groups,
                           std::span<BlockId> to_fill) {
  Sequence& sequence = At(id);
  KV_CHECK(sequence.tail_tokens.empty());
  KV_CHECK_LE(tokens.size(), layout_.block_tokens);
  KV_CHECK((groups & 1) != 0);
  KV_CHECK_EQ(to_fill.size(), group_count());
  const BlockHash name = NextName(sequence, tokens);
  std::optional<NodeId> node = tree_.FindChild(sequence.tail, name, tokens);
  const auto cached = [&](uint32_t group) {
    return node.has_value() ? tree_.block(*node, group) : kNoBlock;
  };
  const auto wanted = [&](uint32_t group) { return (groups >> group & 1) != 0; };
  uint64_t claimed = 0;
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (cached(group) == kNoBlock ? !wanted(group) : !tree_.unreferenced(*node, group)) continue;
    if (blocks_.available_count(group, claimed) == 0) return false;
    claimed += budget().block_bytes(group);
  }
  // What is cached already is referenced before anything is evicted.
  std::array<BlockId, kMaxKvGroups> blocks{};
  for (uint32_t group = 0; group < group_count(); ++group) {
    to_fill[group] = kNoBlock;
    blocks[group] = cached(group);
    if (blocks[group] != kNoBlock) blocks_.AddReference(group, blocks[group]);
  }
  for (uint32_t group = 0; group < group_count(); ++group) {
    if (!wanted(group) || blocks[group] != kNoBlock) continue;
    blocks_.EvictUntilFree(group, 1, counters_.evictions);
    blocks[group] = to_fill[group] = blocks_.Allocate(group);
    if (node.has_value()) blocks_.Attach(*node, group, blocks[group]);
  }
  if (!node.has_value()) node = InsertNode(sequence, name, tokens, blocks);
  NoteUseOfTwin(sequence, *node);
  for (uint32_t group = 0; group < group_count(); ++group) {
    BlockTable& table = sequence.tables[group];
    if (blocks[group] != kNoBlock) {
      table.Append(blocks[group]);
      continue;
    }
    // Blocks before a gap in a window are of no use to what comes after it.
    while (table.held_count() > 0) blocks_.RemoveReference(group, table.DropFirst());
    table.AppendAbsent();
  }
  if (tokens.size() == layout_.block_tokens) {
    sequence.tail = *node;
  } else {
    sequence.tail_tokens.assign(tokens.begin(), tokens.end());
  }
  KeepWindows(sequence, *node);
  sequence.computed += static_cast<uint32_t>(tokens.size());
  sequence.quantized = sequence.computed;
  DropOutsideWindows(sequence);
  return true;
}

void KvCache::BlockNames(SequenceId id, std::vector<BlockHash>* names) const {
  const Sequence& sequence = At(id);
  names->clear();
  for (NodeId node = sequence.tail; node != sequence.root; node = tree_.parent(node)) {
    names->push_back(tree_.hash(node));
  }
  std::reverse(names->begin(), names->end());
}

std::optional<KvBlockPlace> KvCache::FindBlock(const BlockHash& root, const BlockHash& name) const {
  const std::optional<NodeId> node = tree_.FindNode(root, name);
  if (!node.has_value()) return std::nullopt;
  KvBlockPlace block;
  block.uses = tree_.uses(*node);
  for (uint32_t group = 0; group < group_count(); ++group) {
    block.blocks[group] = tree_.block(*node, group);
  }
  return block;
}

BlockId KvCache::FindTail(const BlockHash& root, const BlockHash& parent,
                          std::span<const TokenId> tokens, uint32_t group) const {
  const std::optional<NodeId> node =
      parent == root ? tree_.FindRoot(root) : tree_.FindNode(root, parent);
  if (!node.has_value()) return kNoBlock;
  const auto cached = tree_.LongestPartialMatch(*node, tokens);
  if (cached.has_value() && cached->token_count == tokens.size()) {
    return tree_.block(cached->node, group);
  }
  for (const Sequence& sequence : sequences_) {
    const bool continues = sequence.open && sequence.tail == *node &&
                           sequence.tail_tokens.size() >= tokens.size() &&
                           std::equal(tokens.begin(), tokens.end(), sequence.tail_tokens.begin()) &&
                           MarksWithin(sequence.marks, tree_.end(*node), tokens.size()).empty();
    if (continues) return sequence.tables[group].id(FullBlocks(sequence));
  }
  return kNoBlock;
}

BlockId KvCache::FindState(const BlockHash& root, const BlockHash& name) const {
  const std::optional<NodeId> node = tree_.FindNode(root, name);
  return node.has_value() && checkpoints_ ? tree_.block(*node, layout_.state_group()) : kNoBlock;
}

void KvCache::AdvanceTo(TimeUs now) {
  tree_.AdvanceTo(now);
  pins_.Expire(now);
}

// Reports and checks.

// Slots of the sequence's blocks that hold no token, without those that the tree knows. A partial block
// that forks share counts in part for each of them.
double KvCache::EmptySlots(const Sequence& sequence, uint32_t group) const {
  const BlockTable& table = sequence.tables[group];
  const uint32_t full_blocks = sequence.computed / layout_.block_tokens;
  double empty = 0;
  for (uint32_t i = std::max(full_blocks, table.first_held()); i < table.size(); ++i) {
    if (tree_.owner(group, table.id(i)) != kNoNode) continue;
    const uint32_t filled = i == full_blocks ? sequence.computed % layout_.block_tokens : 0;
    empty +=
        static_cast<double>(layout_.block_tokens - filled) / blocks_.references(group, table.id(i));
  }
  return empty;
}

KvUsage KvCache::usage() const {
  KvUsage usage;
  usage.total = budget().total_bytes();
  usage.reserved = usage.used = budget().used_bytes();
  usage.resident = budget().resident_bytes();
  usage.limit = budget().limit_bytes();
  for (uint32_t group = 0; group < blocks_.group_count(); ++group) {
    const bool of_kv = group < group_count();
    const uint64_t block_bytes = budget().block_bytes(group);
    double empty = static_cast<double>(tree_.empty_slots(group));
    for (const Sequence& sequence : sequences_) {
      if (sequence.open && of_kv) empty += EmptySlots(sequence, group);
    }
    const double empty_bytes = empty * static_cast<double>(block_bytes) / layout_.block_tokens;
    usage.used -= static_cast<uint64_t>(std::llround(empty_bytes));
    usage.evictable += evictable_blocks(group) * block_bytes;
    usage.pinned += pins_.pinned_blocks(group) * block_bytes;
  }
  return usage;
}

void KvCache::CheckSequence(const Sequence& sequence) const {
  KV_CHECK_EQ(sequence.tail_tokens.size() % layout_.block_tokens,
              sequence.computed % layout_.block_tokens);
  KV_CHECK_LT(sequence.tail_tokens.size(), layout_.block_tokens + (layout_.staged() ? 1 : 0));
  KV_CHECK_LE(sequence.computed + sequence.reserved, max_sequence_tokens_);
  KV_CHECK_LE(sequence.quantized, sequence.computed);
  const uint32_t full_blocks = FullBlocks(sequence);
  for (uint32_t group = 0; group < group_count(); ++group) {
    const BlockTable& table = sequence.tables[group];
    table.CheckInvariants();
    KV_CHECK_GE(table.size(), BlocksFor(sequence.computed + sequence.reserved));
    KV_CHECK_LE(table.size(), sequence.tables[0].size());
    if (sequence.computes) {
      KV_CHECK_LE(table.first_held(), layout_.FirstNeeded(group, sequence.computed));
    }
    for (uint32_t i = std::max(full_blocks, table.first_held()); i < table.size(); ++i) {
      // Slots that may be written now have one owner.
      KV_CHECK(sequence.reserved == 0 || (blocks_.references(group, table.id(i)) == 1 &&
                                          !blocks_.is_cached(group, table.id(i))));
    }
    NodeId node = sequence.tail;
    for (uint32_t i = full_blocks; i-- > 0; node = tree_.parent(node)) {
      KV_CHECK(tree_.is_full(node));
      if (i >= table.first_held()) KV_CHECK_EQ(tree_.block(node, group), table.id(i));
    }
    KV_CHECK_EQ(node, sequence.root);
  }
}

void KvCache::CheckInvariants() const {
  tree_.CheckInvariants();
  pins_.CheckInvariants();
  uint32_t open = 0;
  for (const Sequence& sequence : sequences_) {
    if (!sequence.open) continue;
    ++open;
    CheckSequence(sequence);
  }
  KV_CHECK_EQ(open, open_sequences());
  for (uint32_t group = 0; group < blocks_.group_count(); ++group) {
    std::vector<uint32_t> references(block_count(group));
    for (uint32_t i = 0; i < references.size(); ++i) {
      references[i] = pins_.pin_count(group, BlockId{i});
    }
    if (group == layout_.state_group()) {
      checkpoints_->CountReferences(references);
    } else {
      for (const Sequence& sequence : sequences_) {
        const BlockTable& table = sequence.tables[group];
        KV_CHECK(sequence.open || table.size() == 0);
        for (const BlockId id : table.ids().subspan(table.first_held())) ++references[Index(id)];
      }
    }
    blocks_.CheckReferences(group, references);
  }
}

}  // namespace kvasir
