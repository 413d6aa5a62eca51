// For tests of KvCache: a cache together with memory that holds, in place of KV, a digest of the
// exact tokens up to each slot. A stale, foreign or overwritten slot is noticed wherever a sequence
// may read.
#ifndef KVASIR_KV_CACHE_FOR_TEST_H_
#define KVASIR_KV_CACHE_FOR_TEST_H_

#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cstdint>
#include <deque>
#include <memory>
#include <optional>
#include <span>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/rng.h"
#include "kv/kv_cache.h"

namespace kvasir {

inline constexpr BlockHash kRoot{};

// `count` tokens of the prompt called `name`; prompts with different names share no token.
inline std::vector<TokenId> Prompt(int name, uint32_t count) {
  KV_CHECK_LT(count, 1'000'000u);
  std::vector<TokenId> tokens;
  for (uint32_t i = 0; i < count; ++i) {
    tokens.push_back(TokenId{static_cast<int32_t>(name * 1'000'000 + static_cast<int>(i))});
  }
  return tokens;
}

inline std::vector<TokenId> Join(std::vector<TokenId> a, const std::vector<TokenId>& b) {
  a.insert(a.end(), b.begin(), b.end());
  return a;
}

// [i]: digest of `salt` and tokens [0, i].
inline std::vector<uint64_t> PrefixDigests(uint64_t salt, std::span<const TokenId> tokens) {
  std::vector<uint64_t> digests;
  uint64_t digest = Mix64(salt);
  for (const TokenId token : tokens) {
    digest = Mix64(digest ^ static_cast<uint64_t>(Index(token) + 1));
    digests.push_back(digest);
  }
  return digests;
}

// KV memory with one number for the keys and one for the values of each slot.
class DigestMemory {
 public:
  explicit DigestMemory(const KvCache::Options& options)
      : layout_(options.layout), newest_keys_(options.max_sequences) {
    for (const uint32_t count : options.block_counts) {
      blocks_.emplace_back(size_t{count} * layout_.block_tokens);
    }
  }

  void Copy(std::span<const KvCopy> copies) {
    for (const KvCopy& copy : copies) {
      if (copy.what == KvCopy::What::kNewestInputs) continue;  // FakeModelRunner checks states.
      if (copy.what == KvCopy::What::kNewestKeys) {
        newest_keys_[copy.to] = newest_keys_[copy.from];
        continue;
      }
      for (uint32_t slot = 0; slot < layout_.block_tokens; ++slot) {
        blocks_[copy.group][copy.to * layout_.block_tokens + slot] =
            blocks_[copy.group][copy.from * layout_.block_tokens + slot];
      }
    }
  }

  // What the forward pass does to positions [computed, computed + digests.size()).
  void Write(const KvCache& cache, SequenceId id, std::span<const uint64_t> digests) {
    const KvView view = cache.view(id);
    for (uint32_t i = 0; i < digests.size(); ++i) {
      const uint32_t position = cache.computed(id) + i;
      const bool begins_unit = position % kUnitTokens == 0 && (i > 0 || view.newest_keys_complete);
      for (uint32_t group = 0; group < blocks_.size(); ++group) {
        if (layout_.staged() && begins_unit) {
          for (uint32_t p = position - kUnitTokens; p < position; ++p) {
            At(view, group, p).keys = newest_keys_[Index(id)][p % kUnitTokens];
          }
        }
        At(view, group, position).values = digests[i];
        if (!layout_.staged()) At(view, group, position).keys = digests[i];
      }
      newest_keys_[Index(id)][position % kUnitTokens] = digests[i];
    }
  }

  // Whether every slot that the query at position computed(id) may read holds its digest. `digests`
  // are those of the sequence's tokens.
  void Check(const KvCache& cache, SequenceId id, std::span<const uint64_t> digests) {
    const KvView view = cache.view(id);
    const uint32_t computed = cache.computed(id);
    ASSERT_LE(computed, digests.size());
    uint32_t newest = UINT32_MAX;  // Keys from here on are not in blocks.
    if (layout_.staged()) {
      newest =
          view.newest_keys_complete ? computed - kUnitTokens : computed / kUnitTokens * kUnitTokens;
    }
    for (uint32_t group = 0; group < blocks_.size(); ++group) {
      const uint32_t window = layout_.groups[group].window;
      for (uint32_t p = window == 0 || computed < window ? 0 : computed + 1 - window; p < computed;
           ++p) {
        const uint64_t keys =
            p >= newest ? newest_keys_[Index(id)][p % kUnitTokens] : At(view, group, p).keys;
        ASSERT_TRUE(keys == digests[p] && At(view, group, p).values == digests[p])
            << "group " << group << " position " << p << " of " << computed;
      }
    }
  }

 private:
  struct Slot {
    uint64_t keys = 0;
    uint64_t values = 0;
  };
  Slot& At(const KvView& view, uint32_t group, uint32_t position) {
    const BlockId block = view.blocks[group][position / layout_.block_tokens];
    KV_CHECK_NE(block, kNoBlock);
    return blocks_[group][Index(block) * layout_.block_tokens + position % layout_.block_tokens];
  }

  KvLayout layout_;
  std::vector<std::vector<Slot>> blocks_;  // [group][block * block_tokens + slot]
  std::vector<std::array<uint64_t, kUnitTokens>> newest_keys_;  // [sequence]
};

// A KvCache whose prompts are named and whose copies are carried out at once.
class CheckedCache {
 public:
  explicit CheckedCache(const KvCache::Options& options) : memory_(options) {
    auto cache = KvCache::Create(options);
    KV_CHECK(cache.ok());
    cache_ = std::move(cache).value();
  }

  KvCache* operator->() { return cache_.get(); }
  KvCache& operator*() { return *cache_; }

  // The prompt with the names of its blocks; valid as long as this object.
  KvPrompt Named(std::vector<TokenId> tokens, const BlockHash& root = {}) {
    auto& [kept, names] = prompts_.emplace_back();
    names = HashBlocks(root, tokens, cache_->layout().block_tokens);
    kept = std::move(tokens);
    return {root, kept, names};
  }

  std::optional<SequenceId> Open(const std::vector<TokenId>& tokens, const BlockHash& root = {},
                                 uint32_t max_tokens = 0) {
    return cache_->Open(Named(tokens, root), max_tokens);
  }
  uint32_t Match(const std::vector<TokenId>& tokens, const BlockHash& root = {}) {
    return cache_->MatchTokens(Named(tokens, root));
  }
  KvPin Pin(const std::vector<TokenId>& tokens, KvPinTerms terms, const BlockHash& root = {}) {
    return cache_->pins().Pin(Named(tokens, root), terms);
  }
  [[nodiscard]] bool Reserve(SequenceId id, uint32_t count) {
    std::vector<KvCopy> copies;
    const bool done = cache_->Reserve(id, count, &copies);
    memory_.Copy(copies);
    return done;
  }
  std::optional<SequenceId> Fork(SequenceId id) {
    std::vector<KvCopy> copies;
    const std::optional<SequenceId> fork = cache_->Fork(id, &copies);
    memory_.Copy(copies);
    return fork;
  }
  void Write(SequenceId id, std::span<const uint64_t> digests) {
    memory_.Write(*cache_, id, digests);
  }
  void Check(SequenceId id, const std::vector<TokenId>& tokens) {
    memory_.Check(*cache_, id, PrefixDigests(0, tokens));
  }

  // Computes `tokens` (the whole sequence) from where `id` stands, `chunk` at a time. False if
  // there was no room.
  bool Compute(SequenceId id, const std::vector<TokenId>& tokens, uint32_t chunk = UINT32_MAX) {
    const std::vector<uint64_t> digests = PrefixDigests(0, tokens);
    while (cache_->computed(id) < tokens.size()) {
      const uint32_t begin = cache_->computed(id);
      const uint32_t count = std::min(chunk, static_cast<uint32_t>(tokens.size()) - begin);
      if (!Reserve(id, count)) return false;
      Write(id, std::span(digests).subspan(begin, count));
      cache_->Commit(id, std::span(tokens).subspan(begin, count));
    }
    memory_.Check(*cache_, id, digests);
    cache_->CheckInvariants();
    return true;
  }

  // Runs a whole request; returns how many tokens were reused.
  uint32_t Serve(const std::vector<TokenId>& tokens, const BlockHash& root = {},
                 uint32_t chunk = 512) {
    const auto id = Open(tokens, root, static_cast<uint32_t>(tokens.size()));
    KV_CHECK(id.has_value());
    const uint32_t reused = cache_->computed(*id);
    EXPECT_TRUE(Compute(*id, tokens, chunk));
    cache_->Close(*id);
    cache_->CheckInvariants();
    return reused;
  }

 private:
  std::unique_ptr<KvCache> cache_;
  DigestMemory memory_;
  std::deque<std::pair<std::vector<TokenId>, std::vector<BlockHash>>> prompts_;
};

}  // namespace kvasir

#endif  // KVASIR_KV_CACHE_FOR_TEST_H_
