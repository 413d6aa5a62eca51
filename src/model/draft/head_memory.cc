#include "model/draft/head_memory.h"

#include <algorithm>
#include <cstring>
#include <utility>

namespace kvasir {

size_t HeadMemory::Options::block_bytes() const {
  return layout.has_value() ? layout->block_bytes(0) + width * sizeof(float) : 0;
}

uint64_t HeadMemory::Options::bytes() const {
  return (block_count + uint64_t{max_sequences} * kGuessBlocks) * block_bytes() +
         uint64_t{max_sequences} * kNewestStates * width * sizeof(float);
}

StatusOr<HeadMemory> HeadMemory::Allocate(const Options& options, gpu::Device* device) {
  HeadMemory memory;
  memory.options_ = options;
  memory.blocks_.resize(options.block_count);
  memory.newest_.resize(size_t{options.max_sequences} * kNewestStates);
  size_t states = memory.newest_.size();
  if (options.layout.has_value()) {
    const uint32_t count = options.block_count + options.max_sequences * kGuessBlocks;
    if (device != nullptr) {
      memory.gpu_kv_ = std::make_shared<GpuKvMemory>(*options.layout, options.max_sequences,
                                                     StepLimits(), *device);
      KV_RETURN_IF_ERROR(memory.gpu_kv_->Allocate({&count, 1}, {}));
    } else {
      KV_ASSIGN_OR_RETURN(KvMemory kv,
                          KvMemory::Allocate(*options.layout, {&count, 1}, options.max_sequences));
      memory.kv_ = std::make_shared<KvMemory>(std::move(kv));
    }
    states += options.block_count;
  }
  KV_ASSIGN_OR_RETURN(memory.states_, HugeBuffer::Allocate(states * options.width * sizeof(float)));
  return memory;
}

void HeadMemory::Add(const KvView& view, uint32_t start, std::span<const float> states,
                     bool knew_state) {
  const auto end = static_cast<uint32_t>(start + states.size() / options_.width);
  for (uint32_t position = start; position < end; ++position) {
    const std::span<const float> state =
        states.subspan(size_t{position - start} * options_.width, options_.width);
    const BlockId id = view.blocks[0][position / options_.block_tokens];
    const uint32_t slot = position % options_.block_tokens;
    const bool is_exact = knew_state || position > start;
    // For an assistant, the steps before may have reported no rows.
    if (slot == 0 || (!keeps_kv() && position == start))
      block(id) = {++last_lineage_, 0, /*lacks_state=*/!is_exact};
    if (keeps_kv()) {
      // After a gap in a block, its further slots are of no use.
      const bool continues = block(id).slots >= slot && (is_exact || slot == 0);
      block(id).slots = continues ? slot + 1 : 0;
      if (IsFull(id)) std::copy(state.begin(), state.end(), LastState(id).begin());
    }
    if (end - position > kNewestStates) continue;
    const size_t index = size_t{Index(view.sequence)} * kNewestStates + position % kNewestStates;
    newest_[index] = {block(id).lineage, position};
    std::copy(state.begin(), state.end(), StateRow(index).begin());
  }
}

std::span<const float> HeadMemory::StateAt(const KvView& view, uint32_t position,
                                           bool is_own) const {
  const BlockId id = view.blocks[0][position / options_.block_tokens];
  if ((position + 1) % options_.block_tokens == 0 && IsFull(id)) return LastState(id);
  // The sequence's own states come first: forks have the same lineage, but other tokens.
  const size_t own = size_t{Index(view.sequence)} * kNewestStates + position % kNewestStates;
  for (size_t i = 0; i < newest_.size(); i += kNewestStates) {
    const size_t index = (own + i) % newest_.size();
    const Newest& entry = newest_[index];
    if (entry.position == position && entry.lineage == block(id).lineage) {
      return StateRow(index);
    }
  }
  // The cache may have exchanged the block for an equal one.
  return is_own && newest_[own].position == position ? StateRow(own) : std::span<const float>();
}

void HeadMemory::Copy(BlockId from, BlockId to) {
  block(to) = block(from);
  if (!keeps_kv()) return;
  const KvCopy copy = {KvCopy::What::kBlock, 0, Index(from), Index(to)};
  kv_ != nullptr ? kv_->Copy({&copy, 1}) : gpu_kv_->Copy({&copy, 1});
  std::ranges::copy(LastState(from), LastState(to).begin());
}

void HeadMemory::Shrink(const KvShrink& shrink) {
  for (const KvShrink::Move& move : shrink.moves) {
    std::ranges::copy(LastState(move.used), LastState(move.free).begin());
  }
  kv_->Shrink(shrink);
  const size_t row_bytes = options_.width * sizeof(float);
  states_.DiscardEnd((newest_.size() + shrink.begin) * row_bytes,
                     (newest_.size() + shrink.end) * row_bytes);
}

void HeadMemory::Read(BlockId id, std::span<std::byte> to) const {
  const size_t kv_bytes = options_.layout->block_bytes(0);
  kv_ != nullptr ? kv_->Read(0, id, to.first(kv_bytes))
                 : gpu_kv_->ReadAtOnce(id, to.first(kv_bytes));
  std::memcpy(&to[kv_bytes], LastState(id).data(), LastState(id).size_bytes());
}

void HeadMemory::Write(BlockId id, std::span<const std::byte> from) {
  const size_t kv_bytes = options_.layout->block_bytes(0);
  kv_ != nullptr ? kv_->Write(0, id, from.first(kv_bytes))
                 : gpu_kv_->WriteAtOnce(id, from.first(kv_bytes));
  std::memcpy(LastState(id).data(), &from[kv_bytes], LastState(id).size_bytes());
  block(id).slots = options_.block_tokens;
  block(id).lacks_state = false;
}

}  // namespace kvasir
