#include "engine/sampling/adjusted_row.h"

#include <algorithm>
#include <array>
#include <bit>
#include <cmath>

#include "base/check.h"

namespace kvasir {
namespace {

constexpr size_t kMaskWordBits = 64;

// Sets the values without a bit to -infinity. REQUIRES: at most 64 values.
void MaskWord(uint64_t allowed, std::span<float> values) {
  if (allowed == 0) {
    std::fill(values.begin(), values.end(), -INFINITY);
    return;
  }
  for (uint64_t rest = ~allowed; rest != 0; rest &= rest - 1) {
    const auto bit = static_cast<size_t>(std::countr_zero(rest));
    if (bit < values.size()) values[bit] = -INFINITY;
  }
}

}  // namespace

AdjustedRow::AdjustedRow(uint32_t vocab_size)
    : places_(LogitsBlocks(vocab_size)),
      maxima_(places_.size()),
      best_blocks_(places_.size()),
      forbidden_(kLogitsBlock, -INFINITY),
      copies_(vocab_size),
      gathered_(vocab_size) {}

void AdjustedRow::Reset(const LogitsRow& raw) {
  KV_CHECK_LE(raw.values.size(), copies_.size());
  if (changed_) std::fill_n(places_.begin(), block_count(), Place::kRaw);
  raw_ = raw;
  ids_ = {};
  changed_ = summarized_ = false;
  copied_blocks_ = unlisted_changes_ = 0;
}

void AdjustedRow::Reset(const BestLogits& best) {
  Reset(LogitsRow(best.values));
  ids_ = best.ids;
}

std::span<const float> AdjustedRow::block(size_t index) const {
  const size_t begin = index * kLogitsBlock;
  const size_t count = std::min<size_t>(kLogitsBlock, size() - begin);
  if (places_[index] == Place::kRaw) return raw_.values.subspan(begin, count);
  return {places_[index] == Place::kCopy ? &copies_[begin] : forbidden_.data(), count};
}

std::span<float> AdjustedRow::CopyOf(size_t index) {
  const std::span<const float> values = block(index);
  const std::span<float> copy(&copies_[index * kLogitsBlock], values.size());
  if (places_[index] != Place::kCopy) {
    std::copy(values.begin(), values.end(), copy.begin());
    places_[index] = Place::kCopy;
    changed_ = true;
    ++copied_blocks_;
  }
  return copy;
}

float& AdjustedRow::Change(TokenId token) {
  auto index = static_cast<size_t>(Index(token));
  if (!ids_.empty()) {
    const auto found = std::ranges::lower_bound(ids_, index);
    if (found == ids_.end() || *found != index) {
      ++unlisted_changes_;
      return unlisted_ = 0;
    }
    index = static_cast<size_t>(found - ids_.begin());
  }
  return CopyOf(index / kLogitsBlock)[index % kLogitsBlock];
}

void AdjustedRow::Mask(std::span<const uint64_t> allowed) {
  if (!ids_.empty()) {
    static_assert(kMaxBestLogits <= kLogitsBlock);
    const std::span<float> values = CopyOf(0);
    for (size_t i = 0; i < ids_.size(); ++i) {
      const size_t word = ids_[i] / kMaskWordBits;
      if (word >= allowed.size() || (allowed[word] >> ids_[i] % kMaskWordBits & 1) == 0)
        values[i] = -INFINITY;
    }
    return;
  }
  for (size_t index = 0; index < block_count(); ++index) {
    // The model may have more logits than the tokenizer has tokens: those are forbidden.
    std::array<uint64_t, kLogitsBlock / kMaskWordBits> words{};
    const size_t first = std::min(index * words.size(), allowed.size());
    const auto known = allowed.subspan(first, std::min(words.size(), allowed.size() - first));
    std::copy(known.begin(), known.end(), words.begin());
    const auto all_are = [&words](uint64_t bits) {
      return std::all_of(words.begin(), words.end(),
                         [bits](uint64_t word) { return word == bits; });
    };
    if (all_are(~uint64_t{0})) continue;
    if (all_are(0)) {
      places_[index] = Place::kForbidden;
      changed_ = true;
      continue;
    }
    const std::span<float> copy = CopyOf(index);
    for (size_t begin = 0; begin < copy.size(); begin += kMaskWordBits) {
      MaskWord(words[begin / kMaskWordBits],
               copy.subspan(begin, std::min(kMaskWordBits, copy.size() - begin)));
    }
  }
}

void AdjustedRow::Summarize() {
  if (summarized_) return;
  summarized_ = true;
  for (size_t index = 0; index < block_count(); ++index) {
    if (places_[index] == Place::kForbidden) {
      maxima_[index] = -INFINITY;
    } else if (places_[index] == Place::kRaw && !raw_.maxima.empty()) {
      maxima_[index] = raw_.maxima[index];
    } else {
      SummarizeBlocks(block(index), {&maxima_[index], 1}, {});
    }
  }
}

uint32_t AdjustedRow::ArgMax() {
  if (!changed_) return kvasir::ArgMax(raw_);
  Summarize();
  const uint32_t best = kvasir::ArgMax(maxima());
  return best * kLogitsBlock + kvasir::ArgMax(block(best));
}

uint32_t AdjustedRow::TopK(uint32_t count, std::span<uint32_t> scratch, std::span<uint32_t> out) {
  if (!changed_) return kvasir::TopK(raw_, count, scratch, out);
  Summarize();
  // The `count` best values lie in the `count` best blocks: each of those has a value that ranks
  // before all values of the other blocks. They are gathered in the row's order, which decides ties.
  const std::span<uint32_t> best =
      std::span(best_blocks_).first(kvasir::TopK(maxima(), count, scratch, best_blocks_));
  std::sort(best.begin(), best.end());
  size_t gathered = 0;
  for (const uint32_t index : best) {
    const std::span<const float> values = block(index);
    std::copy(values.begin(), values.end(), &gathered_[gathered]);
    gathered += values.size();
  }
  const uint32_t found =
      kvasir::TopK(std::span<const float>(gathered_).first(gathered), count, scratch, out);
  for (uint32_t& id : out.first(found)) {
    id = best[id / kLogitsBlock] * kLogitsBlock + id % kLogitsBlock;
  }
  return found;
}

}  // namespace kvasir
