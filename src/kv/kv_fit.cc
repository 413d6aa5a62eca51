#include "kv/kv_fit.h"

#include <algorithm>

namespace kvasir {
namespace {

// The number of full blocks with which both prompts begin. A name covers its whole prefix, so all
// names after the first difference differ.
uint32_t CountCommonBlocks(const KvPrompt& a, const KvPrompt& b) {
  const std::span<const BlockHash> names = a.names.first(std::min(a.names.size(), b.names.size()));
  const auto is_common = [&](const BlockHash& name) {
    return name == b.names[static_cast<size_t>(&name - names.data())];
  };
  return static_cast<uint32_t>(std::ranges::partition_point(names, is_common) - names.begin());
}

}  // namespace

KvFit::KvFit(const KvCache& kv) : kv_(kv), layout_(kv.layout()), trial_(kv.blocks_) {}

bool KvFit::FitsTogether(const Question& question) {
  // Without windows and states a hit only saves memory, so ample memory needs no lookup.
  const bool may_skip = layout_.stored_group_count() == 1 && !question.newcomers.empty();
  return (may_skip && Try(question, /*looks_up=*/false)) || Try(question, /*looks_up=*/true);
}

bool KvFit::Try(const Question& question, bool looks_up) {
  trial_.Reset();
  needs_ = {};
  for (const SequenceId id : question.closed) {
    const KvView view = kv_.view(id);
    for (uint32_t group = 0; group < layout_.group_count(); ++group) {
      for (const BlockId block : view.blocks[group]) trial_.Change(group, block, -1);
    }
    if (layout_.has_states()) trial_.Change(layout_.state_group(), view.state.from, -1);
  }
  for (size_t count = 1; count <= question.newcomers.size(); ++count) {
    AddNewcomer(question.newcomers.first(count), looks_up);
  }
  for (const KvDemand& demand : question.demands) AddDemand(demand);
  uint64_t bytes = trial_.referenced_bytes();
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    // All sequences share the rows of a step, and after it the windows have moved on.
    const uint64_t step_blocks = layout_.BlocksFor(question.step_tokens);
    const uint64_t wanted = needs_[group].kept + std::min(needs_[group].passing, step_blocks);
    if (static_cast<int64_t>(wanted) > trial_.unreferenced_count(group)) return false;
    bytes += wanted * kv_.budget().block_bytes(group);
  }
  if (layout_.has_states() && !StatesFit(question, &bytes)) return false;
  return bytes <= kv_.budget().limit_bytes();
}

// Adds the last one. The blocks that it has in common with an earlier one are computed or loaded once.
void KvFit::AddNewcomer(std::span<const KvNewcomer> newcomers, bool looks_up) {
  const KvNewcomer& newcomer = newcomers.back();
  const uint32_t hit = looks_up && newcomer.reuse ? kv_.MatchTokens(newcomer.prompt) : 0;
  const std::span<const NodeId> path = std::span(kv_.path_).first(layout_.BlocksFor(hit));
  uint32_t common = 0;
  for (const KvNewcomer& earlier : newcomers.first(newcomer.reuse ? newcomers.size() - 1 : 0)) {
    common = std::max(common, CountCommonBlocks(earlier.prompt, newcomer.prompt));
  }
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    Growth growth = {newcomer.tokens, kv_.ReservedTokens(newcomer.max_tokens),
                     newcomer.max_tokens == 0 ? kv_.max_sequence_tokens() : newcomer.max_tokens,
                     static_cast<uint32_t>(path.size())};
    for (uint32_t i = layout_.FirstNeeded(group, hit); i < path.size(); ++i) {
      const BlockId block = kv_.tree_.block(path[i], group);
      growth.unshared_count += trial_.references(group, block) == 0 ? 1 : 0;
      trial_.Change(group, block, 1);
    }
    if (layout_.groups[group].window == 0) growth.table_size = std::max(growth.table_size, common);
    AddGrowth(group, growth);
  }
  if (!layout_.has_states() || path.empty()) return;
  trial_.Change(layout_.state_group(), kv_.tree_.block(path.back(), layout_.state_group()), 1);
}

void KvFit::AddDemand(const KvDemand& demand) {
  const KvCache::Sequence& sequence = kv_.At(demand.id);
  for (uint32_t group = 0; group < layout_.group_count(); ++group) {
    const BlockTable& table = sequence.tables[group];
    Growth growth = {demand.tokens, sequence.min_tokens, sequence.max_tokens, table.size()};
    if (layout_.groups[group].window != 0) {
      for (const BlockId block : table.ids().subspan(table.first_held())) {
        growth.unshared_count += trial_.references(group, block) == 1 ? 1 : 0;
      }
    }
    AddGrowth(group, growth);
  }
}

void KvFit::AddGrowth(uint32_t group, const Growth& growth) {
  const auto new_blocks = [&](uint32_t tokens) {
    return std::max<uint64_t>(layout_.SequenceBlocks(tokens), growth.table_size) -
           growth.table_size;
  };
  const uint32_t window = layout_.groups[group].window;
  uint32_t tokens = std::max(growth.tokens, growth.min_tokens);
  uint64_t kept = new_blocks(tokens);
  if (window != 0) {
    // If it is preempted for window blocks, it loses its window, and with it the use of all its other
    // blocks. So a long sequence starts only if there is room for its whole answer.
    const bool is_scarce = kv_.budget().shared() || kv_.block_count(group) < kv_.block_count(0);
    if (tokens > window && is_scarce) tokens = std::max(tokens, growth.max_tokens);
    const uint64_t most = layout_.HeldBlocks(group, tokens, /*step_tokens=*/1);
    kept = std::min(new_blocks(tokens), most - std::min<uint64_t>(most, growth.unshared_count));
  }
  needs_[group].kept += kept;
  needs_[group].passing += std::max(new_blocks(growth.tokens), kept) - kept;
}

// Adds the bytes of states and newest inputs, if they come out of a shared budget.
bool KvFit::StatesFit(const Question& question, uint64_t* bytes) const {
  const Checkpoints& checkpoints = *kv_.checkpoints();
  const std::span<const KvNewcomer> newcomers = question.newcomers;
  const KvBudget& budget = kv_.budget();
  if (budget.shared()) {
    const uint64_t inputs_bytes = budget.block_bytes(layout_.inputs_pool());
    *bytes += newcomers.size() * (inputs_bytes + budget.block_bytes(layout_.state_group()));
    for (const KvNewcomer& each : newcomers) {  // The checkpoint at the end of a new document.
      const uint32_t end = each.prompt.places.document_tokens;
      if (end != 0 && kv_.MatchTokens(each.prompt) + kUnitTokens <= end)
        *bytes += budget.block_bytes(layout_.state_group());
    }
    for (const KvDemand& demand : question.demands) *bytes += checkpoints.MissingBytes(demand.id);
    for (const SequenceId id : question.closed)
      *bytes -= checkpoints.has_inputs(id) ? inputs_bytes : 0;
  }
  const auto is_final = [](const KvNewcomer& each) { return !each.prompt.places.continued; };
  if (newcomers.empty() || !is_final(newcomers.back())) return true;
  return checkpoints.MayJoin(static_cast<uint32_t>(std::ranges::count_if(newcomers, is_final)),
                             question.closed);
}

}  // namespace kvasir
