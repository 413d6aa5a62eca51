#include <gtest/gtest.h>

#include <algorithm>
#include <map>

#include "kv/cache_for_test.h"

namespace kvasir {
namespace {

BlockHash OtherRoot() {
  BlockHash other;
  other.bytes[0] = 1;
  return other;
}

KvCache::Options Make(uint32_t blocks, uint32_t window = 0) {
  KvCache::Options options;
  options.layout.groups.push_back(KvGroup{{0}, 1, 16, 0});
  options.block_counts.push_back(blocks);
  if (window > 0) {
    options.layout.groups.push_back(KvGroup{{1, 2}, 1, 16, window});
    options.block_counts.push_back(blocks);
  }
  options.max_sequences = 4;
  options.max_sequence_tokens = 200'000;
  return options;
}

// Without KV, for large caches. False when there was no room.
bool RunThrough(CheckedCache& cache, const std::vector<TokenId>& tokens,
                const BlockHash& root = kRoot) {
  const SequenceId id = *cache.Open(tokens, root);
  const uint32_t left = static_cast<uint32_t>(tokens.size()) - cache->computed(id);
  const bool room = cache.Reserve(id, left);
  if (room) cache->Commit(id, std::span(tokens).last(left));
  cache->Close(id);
  if (cache->block_count(0) < 1000) cache->CheckInvariants();
  return room;
}

std::vector<KvCachedEntry> List(const KvCache& cache, const BlockHash& root, size_t page_size,
                                int* pages = nullptr) {
  std::vector<KvCachedEntry> all;
  std::vector<KvCachedEntry> page(page_size);
  std::optional<KvCursor> from = KvCursor{};
  while (from.has_value()) {
    const KvPage got = cache.listing().List(root, *from, page);
    all.insert(all.end(), page.begin(), page.begin() + got.count);
    from = got.next;
    if (pages != nullptr) ++*pages;
  }
  return all;
}

TEST(KvListing, SaysWhatIsCachedInPages) {
  CheckedCache cache(Make(64, 32));
  cache->AdvanceTo(1000);
  RunThrough(cache, Prompt(1, 100));
  RunThrough(cache, Prompt(2, 20), OtherRoot());
  cache->AdvanceTo(5000);
  RunThrough(cache, Prompt(1, 60));
  for (const size_t page_size : {1u, 3u, 100u}) {
    const std::vector<KvCachedEntry> entries = List(*cache, kRoot, page_size);
    ASSERT_EQ(entries.size(), 7u);
    BlockHash parent = kRoot;
    for (uint32_t depth = 0; depth < 100; depth += 16) {
      const auto entry = std::find_if(entries.begin(), entries.end(),
                                      [&](const KvCachedEntry& e) { return e.depth == depth; });
      ASSERT_NE(entry, entries.end());
      EXPECT_EQ(entry->parent, parent);
      EXPECT_EQ(entry->tokens, std::min(16u, 100 - depth));
      EXPECT_EQ(entry->bytes, cache->layout().block_bytes(0) + cache->layout().block_bytes(1));
      EXPECT_EQ(entry->uses, depth < 64 ? 2u : 1u);
      EXPECT_EQ(entry->last_use, depth < 64 ? 5000 : 1000);
      EXPECT_FALSE(entry->in_use || entry->pinned);
      std::vector<TokenId> tokens(40);
      tokens.resize(cache->listing().Tokens(kRoot, entry->hash, tokens));
      const std::vector<TokenId> prompt = Prompt(1, 100);
      EXPECT_EQ(tokens, std::vector<TokenId>(prompt.begin() + depth,
                                             prompt.begin() + depth + entry->tokens));
      EXPECT_EQ(cache->listing().Tokens(OtherRoot(), entry->hash, tokens), 0u)
          << "another tenant's";
      parent = entry->hash;
    }
  }
  EXPECT_EQ(List(*cache, OtherRoot(), 10).size(), 2u);
  const auto id = cache.Open(Prompt(1, 33));
  for (const KvCachedEntry& entry : List(*cache, kRoot, 10)) {
    EXPECT_EQ(entry.in_use, entry.depth < 32) << entry.depth;
  }
  cache->Close(*id);
  EXPECT_TRUE(List(*cache, BlockHash{{9}}, 10).empty());
  EXPECT_EQ(cache->listing().List(kRoot, KvCursor{UINT64_MAX}, {}).count, 0u);
}

// What is cached from the first page to the last is listed once, whatever happens between pages.
TEST(KvListing, PagesAreBoundedAndMissNothingThatStays) {
  CheckedCache cache(Make(12'000));
  for (int name = 1; name <= 5; ++name) RunThrough(cache, Prompt(name, 2000 * 16), OtherRoot());
  RunThrough(cache, Prompt(6, 160));
  int pages = 0;
  EXPECT_EQ(List(*cache, kRoot, 1000, &pages).size(), 10u);
  EXPECT_GE(pages, 3) << "a page of few entries looked at many blocks";
  std::map<BlockHash, int> seen;
  std::vector<KvCachedEntry> page(64);
  std::optional<KvCursor> from = KvCursor{};
  for (int step = 0; from.has_value(); ++step) {
    const KvPage got = cache->listing().List(OtherRoot(), *from, page);
    for (uint32_t i = 0; i < got.count; ++i) ++seen[page[i].hash];
    from = got.next;
    if (step < 40) RunThrough(cache, Prompt(100 + step, 64 * 16));  // 2,560 blocks: evicts some.
  }
  for (const KvCachedEntry& entry : List(*cache, OtherRoot(), 1000)) {
    EXPECT_EQ(seen[entry.hash], 1);
  }
}

TEST(KvListing, ClearDropsATenantsIdleBlocksInPages) {
  CheckedCache cache(Make(1000));
  for (int name = 1; name <= 4; ++name) RunThrough(cache, Prompt(name, 100 * 16));
  RunThrough(cache, Prompt(5, 320), OtherRoot());
  const auto running = cache.Open(Prompt(1, 50 * 16 + 1));
  uint32_t cleared = 0;
  std::optional<KvCursor> from = KvCursor{};
  while (from.has_value()) {
    const KvCleared page = cache->listing().Clear(kRoot, *from, 7);
    cleared += page.blocks;
    from = page.next;
    cache->CheckInvariants();
  }
  EXPECT_EQ(cleared, 350u);
  EXPECT_EQ(List(*cache, kRoot, 100).size(), 50u) << "a running sequence keeps what it has";
  EXPECT_EQ(List(*cache, OtherRoot(), 100).size(), 20u);
  cache->Close(*running);
  EXPECT_EQ(cache->listing().Clear(kRoot, {}, 100'000).blocks, 50u);
  EXPECT_FALSE(cache->listing().Clear(BlockHash{{9}}, {}, 10).next.has_value());
}

class ClearedInUse : public testing::Test {
 protected:
  // The running sequence has ten full blocks and half of one more from the cache.
  ClearedInUse() {
    RunThrough(cache_, Prompt(1, 320));
    running_ = *cache_.Open(Prompt(1, 169));
    some_block_ = List(*cache_, kRoot, 100).front().hash;
    cache_->HideUsed(kRoot);
    cache_->listing().Clear(kRoot, {}, 1000);
  }

  void ComputeAndClose(uint32_t token_count) {
    ASSERT_TRUE(cache_.Reserve(running_, token_count));
    const std::vector<TokenId> tokens = Prompt(1, cache_->computed(running_) + token_count);
    cache_->Commit(running_, std::span(tokens).last(token_count));
    cache_->Close(running_);
  }

  CheckedCache cache_{Make(100, 32)};
  SequenceId running_{};
  BlockHash some_block_;
};

TEST_F(ClearedInUse, LaterRequestsFindNothingAndTheEndOfTheRequestEvictsAll) {
  EXPECT_EQ(cache_.Match(Prompt(1, 320)), 0u);
  EXPECT_TRUE(List(*cache_, kRoot, 100).empty());
  EXPECT_EQ(cache_->pins().Pin(kRoot, some_block_, {100}).outcome, KvPinOutcome::kNotCached);
  ComputeAndClose(40);
  EXPECT_EQ(cache_.Match(Prompt(1, 320)), 0u);
  cache_->listing().EvictCleared(kRoot);
  cache_->CheckInvariants();
  EXPECT_EQ(cache_->usage().reserved, 0u);
}

TEST_F(ClearedInUse, APreemptedRequestResumesFromItsBlocks) {
  ComputeAndClose(40);
  const std::vector<TokenId> known = Prompt(1, 209);
  KvPrompt resumed = cache_.Named(known);
  resumed.is_cleared = true;
  EXPECT_EQ(cache_->MatchTokens(resumed), 208u);
}

TEST_F(ClearedInUse, ALaterRequestKeepsWhatItHasComputedAgain) {
  RunThrough(cache_, Prompt(1, 64));
  ComputeAndClose(40);
  cache_->listing().EvictCleared(kRoot);
  cache_->CheckInvariants();
  EXPECT_EQ(List(*cache_, kRoot, 100).size(), 4u);
  EXPECT_EQ(cache_->usage().reserved, cache_->usage().evictable);
}

TEST(KvPins, KeepAPrefixUntilTheirTimeIsOver) {
  for (const uint32_t window : {0u, 40u}) {
    CheckedCache cache(Make(40, window));
    cache->AdvanceTo(1000);
    RunThrough(cache, Prompt(1, 150));
    const KvPin pin = cache.Pin(Prompt(1, 150), {2000});
    ASSERT_EQ(pin.outcome, KvPinOutcome::kPinned);
    EXPECT_EQ(pin.tokens, 150u);
    EXPECT_EQ(pin.blocks, 10u);
    EXPECT_EQ(pin.limit, 20u);
    cache->CheckInvariants();
    const uint64_t kept = window == 0 ? 0 : cache->layout().block_bytes(1) * 4;
    EXPECT_EQ(cache->usage().pinned, 10 * cache->layout().block_bytes(0) + kept);
    EXPECT_EQ(cache->EvictAll(), 0u);
    for (int name = 2; name < 10; ++name) EXPECT_TRUE(RunThrough(cache, Prompt(name, 200)));
    EXPECT_EQ(cache.Match(Prompt(1, 151)), 150u) << "evicted while pinned";
    uint32_t ends = 0;
    for (const KvCachedEntry& entry : List(*cache, kRoot, 100)) {
      EXPECT_EQ(entry.pinned, entry.hash == pin.hash || entry.pinned);
      if (entry.pinned_until != 0) {
        ++ends;
        EXPECT_EQ(entry.hash, pin.hash);
        EXPECT_EQ(entry.pinned_until, 2000);
      }
    }
    EXPECT_EQ(ends, 1u);
    cache->AdvanceTo(1999);
    EXPECT_EQ(cache->usage().pinned, 10 * cache->layout().block_bytes(0) + kept);
    // By name, and later: the same pin.
    EXPECT_EQ(cache->pins().Pin(kRoot, pin.hash, {3000}).outcome, KvPinOutcome::kPinned);
    cache->AdvanceTo(2999);
    EXPECT_GT(cache->usage().pinned, 0u);
    cache->AdvanceTo(3000);
    EXPECT_EQ(cache->usage().pinned, 0u);
    cache->CheckInvariants();
    cache->EvictAll();
    EXPECT_EQ(cache.Match(Prompt(1, 151)), 0u);
    EXPECT_EQ(cache->counters().dropped_pins, 0u);
  }
}

TEST(KvPins, OverlapAndEndOneByOne) {
  CheckedCache cache(Make(60, 32));
  RunThrough(cache, Prompt(1, 160));
  const KvPin whole = cache.Pin(Prompt(1, 160), {100});
  const KvPin part = cache.Pin(Prompt(1, 64), {200});
  ASSERT_EQ(part.outcome, KvPinOutcome::kPinned);
  EXPECT_EQ(cache->usage().pinned,
            10 * cache->layout().block_bytes(0) + 4 * cache->layout().block_bytes(1));
  cache->CheckInvariants();
  EXPECT_FALSE(cache->pins().Unpin(OtherRoot(), whole.hash));
  EXPECT_TRUE(cache->pins().Unpin(kRoot, whole.hash));
  EXPECT_FALSE(cache->pins().Unpin(kRoot, whole.hash));
  cache->CheckInvariants();
  cache->EvictAll();
  EXPECT_EQ(cache.Match(Prompt(1, 160)), 64u);
  EXPECT_EQ(cache->listing().Clear(OtherRoot(), {}, 1000).blocks, 0u);
  EXPECT_EQ(cache->pins().List().size(), 1u);
  EXPECT_EQ(cache->listing().Clear(kRoot, {}, 1000).blocks, 4u) << "a clear ends the pins";
  EXPECT_FALSE(cache->pins().Unpin(kRoot, part.hash));
}

TEST(KvPins, AreFoundAgainByTheirPrompt) {
  CheckedCache cache(Make(60));
  const std::vector<TokenId> tokens = Prompt(1, 64);
  RunThrough(cache, tokens);
  // This one ends inside a block that goes on: its name is not that of any prefix of the prompt.
  const std::vector<TokenId> prompt(tokens.begin(), tokens.begin() + 37);
  const KvPin pin = cache.Pin(prompt, {100});
  ASSERT_EQ(pin.outcome, KvPinOutcome::kPinned);
  EXPECT_EQ(pin.tokens, 37u);
  const auto unpin = [&](const std::vector<TokenId>& wanted, const BlockHash& root = kRoot) {
    return cache->pins().Unpin(cache.Named(wanted, root));
  };
  EXPECT_EQ(unpin(prompt, OtherRoot()), std::nullopt);
  EXPECT_EQ(unpin(Prompt(1, 32)), std::nullopt) << "it ends before the pin's block";
  std::vector<TokenId> other = prompt;
  other.back() = TokenId{99};
  EXPECT_EQ(unpin(other), std::nullopt);
  EXPECT_EQ(unpin(prompt), pin.hash);
  EXPECT_EQ(unpin(prompt), std::nullopt);
  const BlockHash shallow = cache.Pin(Prompt(1, 16), {100}).hash;
  const BlockHash deep = cache.Pin(Prompt(1, 48), {100}).hash;
  EXPECT_EQ(unpin(tokens), deep);
  EXPECT_EQ(unpin(tokens), shallow);
  EXPECT_EQ(cache->usage().pinned, 0u);
  cache->CheckInvariants();
}

TEST(KvPins, RefuseWhatIsNotThereOrTooMuch) {
  CheckedCache cache(Make(40));
  EXPECT_EQ(cache.Pin(Prompt(1, 10), {9}).outcome, KvPinOutcome::kNotCached);
  EXPECT_EQ(cache->pins().Pin(kRoot, BlockHash{{5}}, {9}).outcome, KvPinOutcome::kNotCached);
  RunThrough(cache, Prompt(1, 16 * 21));
  EXPECT_EQ(cache.Pin(Prompt(1, 160), {9}, OtherRoot()).outcome, KvPinOutcome::kNotCached);
  const KvPin over = cache.Pin(Prompt(1, 16 * 21), {9});
  EXPECT_EQ(over.outcome, KvPinOutcome::kOverLimit);
  EXPECT_EQ(over.blocks, 21u);
  EXPECT_EQ(over.limit, 20u);
  EXPECT_EQ(cache->usage().pinned, 0u);
  EXPECT_EQ(cache.Pin(Prompt(1, 16 * 20), {9}).outcome, KvPinOutcome::kPinned);
  EXPECT_EQ(cache.Pin(Prompt(1, 16 * 5), {9}).outcome, KvPinOutcome::kPinned)
      << "costs nothing more";
  RunThrough(cache, Prompt(2, 40));
  EXPECT_EQ(cache.Pin(Prompt(2, 40), {9}).outcome, KvPinOutcome::kOverLimit);
  EXPECT_EQ(cache.Pin(Prompt(1, 300'000), {9}).blocks, 21u) << "longer than any sequence";
  CheckedCache many(Make(2000));
  RunThrough(many, Prompt(1, 16 * (KvPins::kMaxPins + 2)));
  for (uint32_t i = 1; i <= KvPins::kMaxPins; ++i) {
    ASSERT_EQ(many.Pin(Prompt(1, 16 * i), {9}).outcome, KvPinOutcome::kPinned);
  }
  EXPECT_EQ(many.Pin(Prompt(1, 16 * KvPins::kMaxPins + 16), {9}).outcome, KvPinOutcome::kTooMany);
  many->CheckInvariants();
}

// Whatever the other owners have pinned, each can pin its share.
TEST(KvPins, EveryOwnerHasItsShare) {
  CheckedCache cache(Make(400));  // Pins hold 200 at most, those of one of four owners 50.
  const auto root_of = [](uint8_t name) {
    BlockHash root;
    root.bytes[0] = name;
    return root;
  };
  for (uint8_t owner = 0; owner < 4; ++owner) {
    const auto pin = [&](uint32_t blocks, uint8_t root = 0) {
      return cache.Pin(Prompt(owner + root, blocks * 16), {1000 + owner, owner, 4},
                       root_of(owner + root));
    };
    RunThrough(cache, Prompt(owner, 51 * 16), root_of(owner));
    EXPECT_EQ(pin(51).outcome, KvPinOutcome::kOverLimit);
    EXPECT_EQ(pin(51).limit, 50u);
    ASSERT_EQ(pin(50).outcome, KvPinOutcome::kPinned) << static_cast<int>(owner);
    EXPECT_EQ(pin(50).outcome, KvPinOutcome::kPinned) << "the same pin again";
    // Another root of the same owner does not help.
    RunThrough(cache, Prompt(owner + 10, 16), root_of(owner + 10));
    EXPECT_EQ(pin(1, 10).outcome, KvPinOutcome::kOverLimit);
    cache->CheckInvariants();
  }
  EXPECT_EQ(cache->usage().pinned, 200 * cache->layout().block_bytes(0));
  // What a pin held is free for its owner again.
  cache->AdvanceTo(1000);
  EXPECT_EQ(cache.Pin(Prompt(10, 16), {2000, 0, 4}, root_of(10)).outcome, KvPinOutcome::kPinned);
  cache->AdvanceTo(kNever);
  cache->CheckInvariants();
  EXPECT_EQ(cache->usage().pinned, 0u);
}

TEST(KvPins, NeverStopASequenceThatFitsAlone) {
  CheckedCache cache(Make(40));
  RunThrough(cache, Prompt(1, 160));
  RunThrough(cache, Prompt(2, 80), OtherRoot());
  ASSERT_EQ(cache.Pin(Prompt(1, 160), {500}).outcome, KvPinOutcome::kPinned);
  ASSERT_EQ(cache.Pin(Prompt(2, 80), {400, 1}, OtherRoot()).outcome, KvPinOutcome::kPinned);
  EXPECT_TRUE(RunThrough(cache, Prompt(3, 20 * 16))) << "beside the pins";
  EXPECT_EQ(cache->counters().dropped_pins, 0u);
  // Two that run: a preemption will do, pins stay.
  const auto a = cache.Open(Prompt(4, 100));
  const auto b = cache.Open(Prompt(5, 100));
  ASSERT_TRUE(cache.Reserve(*a, 96));
  EXPECT_FALSE(cache.Reserve(*b, 30 * 16));
  EXPECT_EQ(cache->counters().dropped_pins, 0u);
  cache->Close(*a);
  // The one that would end first makes way.
  EXPECT_TRUE(cache.Reserve(*b, 30 * 16));
  EXPECT_EQ(cache->counters().dropped_pins, 1u);
  cache->CheckInvariants();
  EXPECT_EQ(cache.Match(Prompt(1, 160)), 159u);
  EXPECT_TRUE(cache.Reserve(*b, 39 * 16));
  EXPECT_EQ(cache->counters().dropped_pins, 2u);
  cache->Close(*b);
}

}  // namespace
}  // namespace kvasir
