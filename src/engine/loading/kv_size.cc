#include "engine/loading/kv_size.h"

#include <algorithm>
#include <string>
#include <utility>

#include "base/byte_size.h"
#include "base/counted.h"
#include "model/draft/draft_head.h"

namespace kvasir {
namespace {

// What `max_sequences` of the longest sequences need. States get half of the memory.
uint64_t WantedKvBytes(const KvLayout& layout, uint64_t context_tokens, uint32_t max_sequences) {
  const uint64_t blocks = layout.SequenceBlocks(context_tokens) * layout.block_bytes();
  return max_sequences *
         (layout.newest_keys_bytes() +
          (layout.has_states() ? 2 * (blocks + StateBytes(layout, kLeastStates)) : blocks));
}

// For messages: the part of the memory that no block can have.
std::string FixedKvBytesText(const KvLayout& layout, uint32_t max_sequences) {
  std::string text;
  if (layout.staged()) {
    text =
        fmt::format(" ({} of them for the newest keys of {})",
                    layout.newest_keys_bytes() * max_sequences, Counted(max_sequences, "sequence"));
  }
  if (layout.has_states()) {
    text += fmt::format(" ({} of them for the states of recurrent layers)",
                        StateBytes(layout, kLeastStates));
  }
  return text;
}

// Fixed numbers of blocks and states, with room for one sequence of at least `tokens`.
KvSize DivideOnce(const KvLayout& layout, uint64_t bytes, uint64_t tokens,
                  const LoadedModelOptions& options) {
  const uint32_t step_tokens = options.limits.max_rows;
  KvSize size;
  size.states = StateCountsIn(layout, bytes, KvSequenceBytes(layout, tokens, step_tokens),
                              options.max_sequences);
  size.block_counts =
      KvBlockCounts(layout, bytes - StateBytes(layout, size.states), tokens, step_tokens);
  return size;
}

}  // namespace

StatusOr<KvSize> SizeKv(const LoadedModelOptions& options, const ModelConfig& config,
                        const KvLayout& layout) {
  if (options.context_tokens > config.context_length) {
    return InvalidArgument("a context of {} tokens is more than the model's {}; {}",
                           options.context_tokens, config.context_length,
                           options.context_advice.empty()
                               ? fmt::format("give --ctx {}", config.context_length)
                               : options.context_advice);
  }
  const uint64_t wanted_context =
      options.context_tokens == 0 ? config.context_length : options.context_tokens;
  const uint32_t step_tokens = options.limits.max_rows;
  const uint64_t wanted_bytes = WantedKvBytes(layout, wanted_context, options.max_sequences);
  const uint64_t newest_bytes = layout.newest_keys_bytes() * options.max_sequences;
  const uint64_t bytes =
      options.kv_bytes != 0 ? options.kv_bytes : std::min(wanted_bytes, options.kv_bytes_cap);
  const std::string newest = FixedKvBytesText(layout, options.max_sequences);
  const uint64_t least_states = StateBytes(layout, kLeastStates);
  const uint64_t block_bytes = bytes - std::min(bytes, newest_bytes + least_states);
  // In a fixed division, only a context that was asked for takes memory from the windows.
  const uint64_t least_context = std::max(options.context_tokens, 1u);
  const uint64_t least = KvSequenceBytes(layout, least_context, step_tokens);
  const uint64_t needed = least + newest_bytes + least_states;
  if (block_bytes < KvSequenceBytes(layout, 1, step_tokens)) {
    // Advise enough for the context that was asked for. Otherwise the next start would fail, too.
    const bool any_context = options.context_tokens == 0;
    const std::string purpose =
        any_context ? "" : fmt::format(" for a context of {} tokens", wanted_context);
    std::string fewer;  // Sequences, whose newest keys then leave room.
    if (newest_bytes > 0 && bytes > least + least_states) {
      const uint64_t fit = (bytes - least - least_states) / layout.newest_keys_bytes();
      if (fit > 0)
        fewer =
            fmt::format(", or no more than {} at a time (--max-batch)", Counted(fit, "sequence"));
    }
    return InvalidArgument(
        "KV memory of {} is too small; this model needs at least {}{}{}: give --kv-memory {}{}",
        Counted(bytes, "byte"), needed, newest, purpose, SizeForAtLeast(needed), fewer);
  }
  if (block_bytes < least) {
    const uint64_t most_context = KvSequenceTokens(layout, block_bytes, step_tokens);
    return InvalidArgument(
        "a context of {} tokens needs {} bytes of KV memory{}, but there are only {}: give "
        "--kv-memory {} or {}",
        options.context_tokens, needed, newest, bytes, SizeForAtLeast(needed),
        options.context_advice.empty() ? fmt::format("--ctx {}", most_context)
                                       : options.context_advice);
  }
  // Stages cannot trade blocks of one group for those of another, whose sizes differ on each stage.
  const bool is_fixed =
      options.gpu.has_value() || options.limited_addresses || options.make_staged_runner != nullptr;
  if (layout.stored_group_count() > 1 && !is_fixed) {
    // A suspended sequence keeps its newest inputs.
    SharedCounts shared =
        SharedCountsIn(layout, bytes - newest_bytes, options.max_sequences + options.held_prefixes);
    const uint64_t context =
        std::min(wanted_context, KvSequenceTokens(layout, block_bytes, step_tokens));
    return KvSize{std::move(shared.blocks), static_cast<uint32_t>(context), shared.states,
                  bytes - newest_bytes};
  }
  // Stages exist for contexts that outgrow one machine, so theirs comes first. A quarter of the
  // memory stays for the windows and states of other sequences.
  const uint64_t staged_context =
      options.make_staged_runner == nullptr
          ? 0
          : std::min(wanted_context, KvSequenceTokens(layout, block_bytes / 4 * 3, step_tokens));
  KvSize size =
      DivideOnce(layout, bytes - newest_bytes, std::max(least_context, staged_context), options);
  size.context_tokens =
      static_cast<uint32_t>(std::min(wanted_context, layout.SequenceTokens(size.block_counts[0])));
  return size;
}

Status MakeRoomForHead(const ModelConfig& config, const KvLayout& layout, const KvSize& plain,
                       LoadedModelOptions& options) {
  if (!options.head->keeps_kv()) return OkStatus();
  const HeadMemory::Options memory =
      DraftHead::MemoryFor(*options.head, config, layout.block_tokens, plain.block_counts[0],
                           options.max_sequences + options.held_prefixes);
  LoadedModelOptions beside = options;
  // The model gets as much of a given size as leaves the head one block for each of the model's.
  for (uint64_t least = 1, most = options.kv_bytes; least < most; beside.kv_bytes = least) {
    beside.kv_bytes = most - (most - least) / 2;
    const StatusOr<KvSize> tried = SizeKv(beside, config, layout);
    const uint64_t head_bytes = tried.ok() ? tried->block_counts[0] * memory.block_bytes() : 0;
    if (head_bytes <= options.kv_bytes - beside.kv_bytes) {
      least = beside.kv_bytes;
    } else {
      most = beside.kv_bytes - 1;
    }
  }
  const StatusOr<KvSize> size = SizeKv(beside, config, layout);
  if (!size.ok() || size->context_tokens < plain.context_tokens) {
    return ResourceExhausted(
        "its KV would shorten the context of {}; give a smaller --ctx or more --kv-memory",
        Counted(plain.context_tokens, "token"));
  }
  options = std::move(beside);
  return OkStatus();
}

KvNeeds KvNeedsOf(const LoadedModelOptions& options, const ModelConfig& config,
                  const KvLayout& layout) {
  constexpr uint32_t kLeastTokens = 256, kUsualTokens = 8192, kAgentTokens = 65536;
  const uint32_t context =
      options.context_tokens == 0 ? config.context_length : options.context_tokens;
  const auto bytes_for = [&](uint32_t tokens) {
    return KvSequenceBytes(layout, std::min(tokens, context), options.limits.max_rows) +
           layout.newest_keys_bytes() * options.max_sequences + StateBytes(layout, kLeastStates);
  };
  KvNeeds needs;
  needs.given_bytes = options.kv_bytes;
  needs.most_bytes = WantedKvBytes(layout, context, options.max_sequences);
  needs.least_bytes = bytes_for(options.context_tokens == 0 ? kLeastTokens : context);
  needs.usual_bytes = bytes_for(kUsualTokens) / 4 * 5;  // A quarter more is for checkpoints.
  needs.agent_bytes = bytes_for(kAgentTokens) / 4 * 5;
  if (options.head != nullptr && options.head->keeps_kv() && options.kv_bytes == 0) {
    const HeadMemory::Options head =
        DraftHead::MemoryFor(*options.head, config, layout.block_tokens, 1, 1);
    needs.head_share =
        static_cast<double>(head.block_bytes()) / static_cast<double>(layout.block_bytes(0));
  }
  return needs;
}

}  // namespace kvasir
