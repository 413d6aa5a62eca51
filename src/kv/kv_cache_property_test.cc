// Random operations on a KvCache under each strategy, with tiny pools and two-token alphabets, so that
// sharing, copies, eviction and exhaustion are common. The model of a sequence is its token list; KV is a
// digest of the exact prefix, checked for every open sequence. Copies are carried out late: only when
// the next step or check needs them, in the order in which the cache gave them.
#include <fmt/core.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstdlib>
#include <iterator>
#include <map>
#include <numeric>
#include <string>

#include "kv/cache_for_test.h"

namespace kvasir {
namespace {

struct ModelSequence {
  uint32_t root = 0;
  std::vector<TokenId> tokens;   // Computed ones.
  std::vector<TokenId> pending;  // Of the prompt, still to compute.
};

class Walk {
 public:
  // `roomy`: nothing is ever evicted, so what is reused is known exactly.
  Walk(KvStrategy strategy, uint64_t seed, bool roomy, bool staged = false, bool shared = false)
      : rng_(seed), roomy_(roomy), options_(Options(strategy, staged, shared)), memory_(options_) {
    auto cache = KvCache::Create(options_);
    KV_CHECK(cache.ok());
    cache_ = std::move(cache).value();
  }

  void Step() {
    const uint64_t op = rng_.Below(100);
    if (op < 20) {
      Open();
    } else if (op < 75) {
      Reserve();
    } else if (op < 82) {
      SequenceId id;
      if (Pick(&id)) Commit(id);
    } else if (op < 88) {
      Fork();
    } else if (op < 96) {
      SequenceId id;
      if (Pick(&id)) Close(id);
    } else if (op < 98) {
      Pin();
    } else if (op < 99) {
      Unpin();
    } else if (!roomy_) {
      cache_->EvictAll();
      for (uint32_t g = 0; g < groups(); ++g) ASSERT_EQ(cache_->evictable_blocks(g), 0u);
    }
    if (!roomy_ || rng_.Below(16) == 0) cache_->CheckInvariants();
    if (rng_.Below(3) == 0) CheckAll();
  }

  void Finish() {
    CheckAll();
    while (!open_.empty()) Close(open_.begin()->first);
    cache_->AdvanceTo(kNever);  // Beyond every pin.
    cache_->EvictAll();
    cache_->CheckInvariants();
    for (uint32_t g = 0; g < groups(); ++g) {
      ASSERT_EQ(cache_->free_blocks(g), cache_->block_count(g)) << "a block was lost";
    }
  }

  const KvCounters& counters() const { return cache_->counters(); }
  uint64_t evictions() const {
    return std::accumulate(counters().evictions.begin(), counters().evictions.end(), uint64_t{0});
  }
  bool evicted() const { return counters().failed_reserves + evictions() > 0; }
  uint64_t pins() const { return pins_; }

 private:
  KvCache::Options Options(KvStrategy strategy, bool staged, bool shared) {
    KvCache::Options options;
    options.strategy = strategy;
    options.evict = kAllKvEvicts[Below(3)];
    options.layout.block_tokens = Below(4) == 0 ? 32 : 16;
    options.layout.groups.push_back(KvGroup{{1}, 1, 16, 0});
    // Up to five groups of different widths; a window of 0 is a further group that keeps everything.
    const uint32_t windows[] = {17, 20, 40, 64, 0, 1, 2, 5, 16};
    for (uint32_t more = Below(5); more > 0; --more) {
      options.layout.groups.push_back(
          KvGroup{{2 * more, 2 * more + 1}, more, 16 * more, windows[Below(staged ? 5 : 9)], 32});
    }
    if (staged) options.layout.types.k = KvType::kInt4;
    const uint32_t blocks = roomy_ ? 2000 : 1 + Below(24);
    options.block_counts.assign(options.layout.groups.size(), blocks);
    // Sometimes another group has fewer blocks, and so a pressure of its own, or it has more.
    for (size_t group = 1; !roomy_ && group < options.block_counts.size(); ++group) {
      if (Below(2) == 0) options.block_counts[group] = 2 + Below(blocks + 2);
    }
    options.max_sequences = 1 + Below(5);
    options.max_sequence_tokens = 20 + Below(181);
    if (shared) {
      options.shared_bytes = blocks * options.layout.block_bytes() + Below(9999);
      options.block_counts = SharedCountsIn(options.layout, options.shared_bytes, 1).blocks;
    }
    return options;
  }

  uint32_t Below(uint64_t bound) { return static_cast<uint32_t>(rng_.Below(bound)); }
  uint32_t groups() const { return options_.layout.group_count(); }
  uint32_t block_tokens() const { return options_.layout.block_tokens; }
  bool staged() const { return options_.layout.staged(); }
  bool shares() const { return FindsBlocksOfOthers(options_.strategy); }

  bool Pick(SequenceId* id) {
    if (open_.empty()) return false;
    *id = std::next(open_.begin(), Below(open_.size()))->first;
    return true;
  }

  // The roots of two tenants; where requests share nothing, each has a root of its own.
  static BlockHash RootOf(uint32_t number) {
    BlockHash root;
    std::copy_n(reinterpret_cast<const uint8_t*>(&number), sizeof(number), root.bytes.begin());
    return root;
  }
  KvPrompt Named(uint32_t root, const std::vector<TokenId>& tokens) {
    auto& [kept, names] = prompts_.emplace_back(tokens, std::vector<BlockHash>());
    names = HashBlocks(RootOf(root), kept, block_tokens());
    return {RootOf(root), kept, names, /*system_tokens=*/Below(tokens.size() + 1)};
  }
  uint32_t Match(uint32_t root, const std::vector<TokenId>& tokens) {
    return cache_->MatchTokens(Named(root, tokens));
  }

  void AppendRandom(std::vector<TokenId>* tokens, uint32_t count) {
    // Long runs of one token, so that even independent prompts share blocks.
    while (count > 0) {
      const TokenId token{static_cast<int32_t>(Below(2))};
      const uint32_t run = std::min(count, 1 + Below(40));
      tokens->insert(tokens->end(), run, token);
      count -= run;
    }
  }
  std::vector<TokenId> RandomPrompt() {
    std::vector<TokenId> prompt;
    if (!history_.empty() && Below(4) != 0) {
      prompt = history_[Below(history_.size())];
      if (Below(3) != 0) prompt.resize(Below(prompt.size() + 1));
      if (Below(3) == 0) prompt.resize(prompt.size() / 16 * 16);  // Often at a block border.
    }
    if (Below(2) == 0) AppendRandom(&prompt, Below(60));
    prompt.resize(std::min<size_t>(prompt.size(), options_.max_sequence_tokens));
    return prompt;
  }
  void Remember(const std::vector<TokenId>& tokens) {
    history_.push_back(tokens);
    if (history_.size() > 30) history_.erase(history_.begin());
  }

  static uint32_t Common(const std::vector<TokenId>& a, const std::vector<TokenId>& b) {
    const auto end = std::mismatch(a.begin(), a.end(), b.begin(), b.end());
    return static_cast<uint32_t>(end.first - a.begin());
  }
  // Tokens of whole blocks. With staged keys the last of `count` tokens does not complete one.
  uint32_t Whole(size_t count) const {
    if (staged() && count > 0) --count;
    return static_cast<uint32_t>(count) / block_tokens() * block_tokens();
  }

  // Whether an open sequence may have continued in the partial block that this ended one left behind.
  // Its tokens are found again when that block is full or the sequence closed.
  bool MayBeTakenOver(const ModelSequence& ended) const {
    const size_t block = ended.tokens.size() / block_tokens();
    return std::any_of(open_.begin(), open_.end(), [&](const auto& entry) {
      const ModelSequence& model = entry.second;
      return model.root == ended.root && model.tokens.size() / block_tokens() == block &&
             Common(model.tokens, ended.tokens) == ended.tokens.size();
    });
  }

  // What must be cached because an open sequence holds it, if there is no window group; in a roomy cache
  // all that is cached, since what ended stays as well. `most`: what may be cached.
  uint32_t KnownPrefix(uint32_t root, const std::vector<TokenId>& prompt, bool most) const {
    if (prompt.empty() || (!roomy_ && groups() > 1)) return 0;
    uint32_t best = 0;
    for (const auto& [id, model] : open_) {
      if (model.root != root) continue;
      best = std::max(best, std::min(Common(model.tokens, prompt), Whole(model.tokens.size())));
    }
    for (const ModelSequence& model : ended_) {
      if (model.root != root) continue;
      uint32_t common = Common(model.tokens, prompt);
      if (staged() || (!most && MayBeTakenOver(model))) {
        common = std::min(common, Whole(model.tokens.size()));
      }
      best = std::max(best, common);
    }
    best = std::min(best, static_cast<uint32_t>(prompt.size()) - 1);
    return staged() ? best / block_tokens() * block_tokens() : best;
  }

  std::vector<uint32_t> FreeAndEvictable() const {
    std::vector<uint32_t> blocks;
    for (uint32_t g = 0; g < groups(); ++g) {
      blocks.push_back(cache_->available_blocks(g));
    }
    return blocks;
  }

  void Open() {
    const uint32_t root = shares() ? (Below(5) == 0 ? 1 : 0) : next_root_++;
    const std::vector<TokenId> prompt = RandomPrompt();
    const uint32_t expected = Match(root, prompt);
    ASSERT_GE(expected, KnownPrefix(root, prompt, /*most=*/false));
    if (roomy_ && !evicted()) {
      ASSERT_LE(expected, KnownPrefix(root, prompt, /*most=*/true));
    }
    // Some clients set a limit, which is no promise to keep it here.
    const uint32_t max_tokens =
        Below(2) == 0 ? 0 : static_cast<uint32_t>(prompt.size()) + Below(80);
    const std::vector<TokenId> witness =
        history_.empty() ? prompt : history_[Below(history_.size())];
    const uint32_t witness_match = Match(root, witness);
    const uint64_t evictions_before = evictions();
    const auto id =
        cache_->Open(Named(root, prompt), std::min(max_tokens, options_.max_sequence_tokens));
    ASSERT_EQ(id.has_value(), open_.size() < options_.max_sequences);
    if (!id.has_value()) return;
    const uint32_t computed = cache_->computed(*id);
    ASSERT_EQ(computed, expected);
    ASSERT_LE(computed, prompt.empty() ? 0 : prompt.size() - 1);
    if (Below(8) == 0) {
      // Given up at once, or after a reservation that nothing came of: all that was cached still is, if
      // nothing had to go for it.
      if (Below(2) == 0) (void)cache_->Reserve(*id, 1, &copies_);
      cache_->Close(*id);
      if (evictions() == evictions_before) {
        ASSERT_GE(Match(root, witness), witness_match);
      }
      return;
    }
    ModelSequence model;
    model.root = root;
    model.tokens.assign(prompt.begin(), prompt.begin() + computed);
    model.pending.assign(prompt.begin() + computed, prompt.end());
    open_[*id] = model;
    Remember(prompt);
  }

  void Reserve() {
    SequenceId id;
    if (!Pick(&id)) return;
    const uint32_t computed = cache_->computed(id);
    const uint32_t room = options_.max_sequence_tokens - computed;
    const uint32_t count = std::min(room, Below(2) == 0 ? Below(80) : Below(4));
    const std::vector<uint32_t> before = FreeAndEvictable();
    const bool done = cache_->Reserve(id, count, &copies_);
    ASSERT_EQ(cache_->reserved(id), done ? count : 0);
    if (done && Below(4) != 0) Commit(id);
    if (done) return;
    ASSERT_EQ(FreeAndEvictable(), before) << "a failed Reserve changed something";
    // A sequence that fits alone never fails: what it shares, it shares with the tree only, and pins end
    // for it.
    bool too_long = false;
    uint64_t bytes = 0;
    for (uint32_t g = 0; g < groups(); ++g) {
      // It keeps the window before its last full block.
      const uint32_t first = options_.layout.FirstNeeded(g, Whole(computed));
      too_long |= options_.layout.BlocksFor(computed + count) - first > options_.block_counts[g];
      const uint32_t held = std::max<uint32_t>(options_.layout.BlocksFor(computed + count),
                                               cache_->view(id).blocks[g].size());
      bytes += (held - first) * options_.layout.block_bytes(g);
    }
    too_long |= options_.shared_bytes != 0 && bytes > options_.shared_bytes;
    ASSERT_TRUE(open_.size() > 1 || too_long);
    if (open_.size() == 1 && count <= block_tokens()) {
      ASSERT_GT(computed + count, cache_->max_tokens_alone());
    }
  }

  // Computes the first reserved tokens; the other slots get what a wrong guess leaves behind.
  void Commit(SequenceId id) {
    const uint32_t reserved = cache_->reserved(id);
    const uint32_t count = Below(4) == 0 ? Below(reserved + 1) : reserved;
    ModelSequence& model = open_[id];
    const auto known = static_cast<ptrdiff_t>(std::min<size_t>(count, model.pending.size()));
    std::vector<TokenId> tokens(model.pending.begin(), model.pending.begin() + known);
    AppendRandom(&tokens, count - static_cast<uint32_t>(known));
    std::vector<TokenId> all = model.tokens;
    all.insert(all.end(), tokens.begin(), tokens.end());
    std::vector<uint64_t> digests = PrefixDigests(model.root, all);
    digests.erase(digests.begin(), digests.begin() + static_cast<ptrdiff_t>(model.tokens.size()));
    // With staged keys guesses stay in the unit of the first row, and that one is no guess.
    const uint32_t most = cache_->max_guessed_rows(id);
    uint32_t guesses = reserved - count;
    if (staged()) guesses = count == 0 || count > most ? 0 : std::min(guesses, most + 1 - count);
    for (uint32_t i = 0; i < guesses; ++i) digests.push_back(rng_.Next());
    CarryOutCopies();
    memory_.Write(*cache_, id, digests);
    cache_->Commit(id, tokens);
    model.tokens = all;
    model.pending.erase(model.pending.begin(), model.pending.begin() + known);
  }

  void Fork() {
    SequenceId id;
    if (!Pick(&id)) return;
    const auto fork = cache_->Fork(id, &copies_);
    ASSERT_EQ(fork.has_value(), open_.size() < options_.max_sequences);
    if (!fork.has_value()) return;
    ASSERT_FALSE(open_.contains(*fork));
    open_[*fork] = open_[id];
  }

  void Close(SequenceId id) {
    const ModelSequence model = open_[id];
    Remember(model.tokens);
    cache_->Close(id);
    open_.erase(id);
    if (roomy_) ended_.push_back(model);
    // Nothing was evicted since, so all of it is cached, the partial block too.
    if (!roomy_ && groups() > 1) return;
    const size_t all = model.tokens.empty() ? 0 : model.tokens.size() - 1;
    ASSERT_EQ(Match(model.root, model.tokens), staged() ? Whole(model.tokens.size()) : all);
  }

  void Pin() {
    if (roomy_ || history_.empty()) return;
    std::vector<TokenId> tokens = history_[Below(history_.size())];
    tokens.resize(Below(tokens.size() + 1));
    const uint32_t root = Below(2);
    now_ += static_cast<TimeUs>(Below(100));
    cache_->AdvanceTo(now_);
    const KvPin pin = cache_->pins().Pin(Named(root, tokens), {now_ + 1 + Below(300), root, 2});
    if (pin.outcome != KvPinOutcome::kPinned) return;
    ++pins_;
    tokens.push_back(TokenId{9});  // All but the last token can be matched.
    ASSERT_GE(Match(root, tokens), pin.tokens);
    if (Below(2) == 0) named_pins_.emplace_back(root, pin.hash);
  }

  void Unpin() {
    if (named_pins_.empty()) return;
    const auto [root, hash] = named_pins_.back();
    named_pins_.pop_back();
    ASSERT_FALSE(cache_->pins().Unpin(RootOf(1 - root), hash)) << "another tenant's";
    cache_->pins().Unpin(RootOf(root), hash);
    ASSERT_FALSE(cache_->pins().Unpin(RootOf(root), hash));
  }

  void CarryOutCopies() {
    memory_.Copy(copies_);
    copies_.clear();
    while (cache_->Shrink().has_value()) {
    }
  }

  void CheckAll() {
    CarryOutCopies();
    ASSERT_EQ(cache_->open_sequences(), open_.size());
    for (const auto& [id, model] : open_) {
      ASSERT_EQ(cache_->computed(id), model.tokens.size());
      memory_.Check(*cache_, id, PrefixDigests(model.root, model.tokens));
      if (::testing::Test::HasFatalFailure()) return;
    }
  }

  Rng rng_;
  const bool roomy_;
  const KvCache::Options options_;
  DigestMemory memory_;
  std::unique_ptr<KvCache> cache_;
  std::vector<KvCopy> copies_;  // Not carried out yet.
  std::deque<std::pair<std::vector<TokenId>, std::vector<BlockHash>>> prompts_;
  uint32_t next_root_ = 2;
  std::map<SequenceId, ModelSequence> open_;
  std::vector<std::vector<TokenId>> history_;
  std::vector<ModelSequence> ended_;  // Roomy only.
  TimeUs now_ = 0;
  uint64_t pins_ = 0;
  std::vector<std::pair<uint32_t, BlockHash>> named_pins_;  // Some of them have ended.
};

class KvCacheProperty : public ::testing::TestWithParam<KvStrategy> {};

// Walks of all seeds; the sum of their counters.
KvCounters RunWalks(KvStrategy strategy, int seeds, int steps, bool staged, uint64_t* pins,
                    bool shared = false) {
  KvCounters sum;
  for (const uint64_t seed : TestSeeds(seeds)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Walk walk(strategy, seed, /*roomy=*/false, staged, shared);
    for (int step = 0; step < steps; ++step) {
      walk.Step();
      if (::testing::Test::HasFatalFailure()) {
        ADD_FAILURE() << "at step " << step;
        return sum;
      }
    }
    walk.Finish();
    if (::testing::Test::HasFatalFailure()) return sum;
    *pins += walk.pins();
    sum.dropped_pins += walk.counters().dropped_pins;
    sum.taken_leaves += walk.counters().taken_leaves;
    sum.copies += walk.counters().copies;
    sum.hits += walk.counters().hits;
    sum.duplicate_blocks += walk.counters().duplicate_blocks;
    sum.failed_reserves += walk.counters().failed_reserves;
    for (uint32_t g = 0; g < kMaxKvGroups; ++g) sum.evictions[g] += walk.counters().evictions[g];
  }
  return sum;
}

TEST_P(KvCacheProperty, EverySequenceReadsItsOwnPrefix) {
  uint64_t pins = 0;
  const KvCounters sum = RunWalks(GetParam(), 25, 4000, /*staged=*/false, &pins);
  if (HasFailure() || std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  // The walk is worth little unless it often reaches the rare cases.
  fmt::print("copies {} taken {} hits {} twins {} refusals {} evictions {} {} pins {} {}\n",
             sum.copies, sum.taken_leaves, sum.hits, sum.duplicate_blocks, sum.failed_reserves,
             sum.evictions[0], sum.evictions[1], pins, sum.dropped_pins);
  EXPECT_GT(sum.copies, 300u);
  EXPECT_GT(sum.failed_reserves, 1000u);
  EXPECT_GT(sum.evictions[0], 1000u);
  EXPECT_GT(sum.evictions[1], 1000u);
  EXPECT_GT(sum.evictions[3], 300u);
  if (!FindsBlocksOfOthers(GetParam())) {
    EXPECT_EQ(sum.hits, 0u);
    return;
  }
  EXPECT_GT(sum.hits, 1000u);
  EXPECT_GT(sum.duplicate_blocks, 300u);
  EXPECT_GT(sum.taken_leaves, 100u);
  EXPECT_GT(pins, 200u);
  EXPECT_GT(sum.dropped_pins, 10u);
}

// The same with keys that wait for their unit outside the blocks.
TEST_P(KvCacheProperty, StagedKeysAreThoseOfTheOwnPrefix) {
  uint64_t pins = 0;
  const KvCounters sum = RunWalks(GetParam(), 20, 2500, /*staged=*/true, &pins);
  if (HasFailure() || std::getenv("KVASIR_TEST_SEED") != nullptr) return;
  if (FindsBlocksOfOthers(GetParam())) {
    EXPECT_GT(sum.hits, 200u);
  }
}

TEST(KvBudget, EverySequenceReadsItsOwnPrefixAndOneThatFitsAloneNeverWaits) {
  for (const bool staged : {false, true}) {
    uint64_t pins = 0;
    const KvCounters sum = RunWalks(KvStrategy::kPaged, 15, 2000, staged, &pins, /*shared=*/true);
    if (HasFailure() || std::getenv("KVASIR_TEST_SEED") != nullptr) continue;
    for (const uint64_t count : {sum.hits, sum.failed_reserves, sum.evictions[1], pins})
      EXPECT_GT(count, 30u);
  }
}

TEST_P(KvCacheProperty, WithoutEvictionAllThatWasComputedIsReused) {
  for (const uint64_t seed : TestSeeds(/*count=*/8)) {
    SCOPED_TRACE(fmt::format("KVASIR_TEST_SEED={}", seed));
    Walk walk(GetParam(), seed, /*roomy=*/true);
    for (int step = 0; step < 1500; ++step) {
      walk.Step();
      if (HasFatalFailure()) FAIL() << "at step " << step;
    }
    EXPECT_FALSE(walk.evicted());
    walk.Finish();
  }
}

INSTANTIATE_TEST_SUITE_P(Strategies, KvCacheProperty, ::testing::ValuesIn(kAllKvStrategies),
                         [](const auto& param) {
                           return std::string(KvStrategyName(param.param));
                         });

}  // namespace
}  // namespace kvasir
