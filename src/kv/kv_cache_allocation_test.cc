// The cache allocates nothing in steady use, whatever the strategy: counts every operator new and every
// allocation of OpenSSL in this test program.
#include <gtest/gtest.h>
#include <openssl/crypto.h>

#include <atomic>
#include <cstdlib>
#include <deque>
#include <memory>
#include <new>
#include <vector>

#include "base/check.h"
#include "kv/kv_cache.h"

namespace {

std::atomic<uint64_t> g_allocations{0};

void* CountedMalloc(size_t size) {
  g_allocations.fetch_add(1, std::memory_order_relaxed);
  return std::malloc(size);
}
void* CryptoMalloc(size_t size, const char*, int) { return CountedMalloc(size); }
void* CryptoRealloc(void* old, size_t size, const char*, int) {
  g_allocations.fetch_add(1, std::memory_order_relaxed);
  return std::realloc(old, size);
}
void CryptoFree(void* pointer, const char*, int) { std::free(pointer); }

// OpenSSL takes these only before its first allocation.
const int g_crypto_counted = CRYPTO_set_mem_functions(&CryptoMalloc, &CryptoRealloc, &CryptoFree);

}  // namespace

[[gnu::noinline]] void* operator new(size_t size) {
  void* const pointer = CountedMalloc(size);
  if (pointer == nullptr) std::abort();
  return pointer;
}
// The address sanitizer has a form of its own, whose memory `free` would refuse.
[[gnu::noinline]] void* operator new(size_t size, const std::nothrow_t&) noexcept {
  return CountedMalloc(size);
}
[[gnu::noinline]] void operator delete(void* pointer) noexcept { std::free(pointer); }
[[gnu::noinline]] void operator delete(void* pointer, size_t) noexcept { std::free(pointer); }

namespace kvasir {
namespace {

KvCache::Options SomeOptions() {
  KvCache::Options options;
  options.layout.groups.push_back(KvGroup{{0}, 1, 16, 0});
  options.layout.groups.push_back(KvGroup{{1, 2}, 1, 16, 40});
  options.layout.groups.push_back(KvGroup{{3}, 2, 32, 100});
  options.block_counts = {8 * 66, 8 * 66, 8 * 11};
  options.max_sequences = 8;
  options.max_sequence_tokens = 1024;
  return options;
}

// A cache whose copies go to a list that has room for them, and prompts with names.
struct Subject {
  explicit Subject(const KvCache::Options& options) : cache(*KvCache::Create(options)) {
    copies.reserve(100'000);
  }
  KvPrompt Named(const std::vector<TokenId>& tokens) {
    names.push_back(HashBlocks(BlockHash{}, tokens, 16));
    return {BlockHash{}, tokens, names.back()};
  }
  void Compute(SequenceId id, std::span<const TokenId> tokens) {
    KV_CHECK(cache->Reserve(id, static_cast<uint32_t>(tokens.size()), &copies));
    cache->Commit(id, tokens);
  }
  std::unique_ptr<KvCache> cache;
  std::vector<KvCopy> copies;
  std::deque<std::vector<BlockHash>> names;
};

class KvCacheAllocation : public ::testing::TestWithParam<KvStrategy> {};

// 8 sequences, one token each a step; every sequence crosses several block borders, and half of them do
// the same work as another one.
TEST_P(KvCacheAllocation, SteadyDecodeAllocatesNothing) {
  ASSERT_EQ(g_crypto_counted, 1);
  const bool paged = GetParam() == KvStrategy::kPaged;
  for (const uint32_t window_blocks : {528u, 22u}) {  // With room, and evicting all the time.
    if (!paged && window_blocks == 22) continue;      // What is reserved at the start needs more.
    KvCache::Options options = SomeOptions();
    options.strategy = GetParam();
    options.block_counts[1] = window_blocks;
    Subject subject(options);
    std::vector<SequenceId> ids;
    std::deque<std::vector<TokenId>> prompts;
    for (uint32_t i = 0; i < 8; ++i) {
      std::vector<TokenId>& prompt = prompts.emplace_back();
      for (uint32_t j = 0; j < 20 + i / 2; ++j) prompt.push_back(TokenId{static_cast<int>(i / 2)});
      ids.push_back(*subject.cache->Open(subject.Named(prompt), 200));
      subject.Compute(ids.back(), std::span(prompt).subspan(subject.cache->computed(ids.back())));
    }
    const uint64_t before = g_allocations.load();
    for (int step = 0; step < 64; ++step) {
      for (size_t i = 0; i < ids.size(); ++i) {
        const TokenId token{static_cast<int32_t>(i / 2 * 1000) + step};
        subject.Compute(ids[i], {&token, 1});
      }
    }
    EXPECT_EQ(g_allocations.load() - before, 0u);
    EXPECT_EQ(subject.cache->counters().failed_reserves, 0u);
    EXPECT_GT(subject.cache->counters().duplicate_blocks, 8u);
    if (window_blocks == 22) {
      EXPECT_GT(subject.cache->counters().evictions[1], 0u);
    }
    subject.cache->CheckInvariants();
  }
}

// Nor do requests that come and go, forks, and pins that come and end, under any policy.
TEST(KvEvictAllocation, NoPolicyAllocates) {
  for (const KvEvict evict : kAllKvEvicts) {
    SCOPED_TRACE(KvEvictName(evict));
    KvCache::Options options = SomeOptions();
    options.evict = evict;
    options.block_counts = {64, 64, 32};
    Subject subject(options);
    constexpr int kRequests = 400;
    std::deque<std::vector<TokenId>> prompts;
    std::vector<KvPrompt> named;
    for (int name = 0; name < kRequests; ++name) {
      std::vector<TokenId>& prompt = prompts.emplace_back(200);
      for (int j = 0; j < 200; ++j) prompt[j] = TokenId{j < 50 ? 1 : name % 7 == 0 ? 7 : name};
      named.push_back(subject.Named(prompt));
    }
    uint64_t before = 0;
    for (int name = 0; name < kRequests; ++name) {
      if (name == 1) before = g_allocations.load();
      const SequenceId id = *subject.cache->Open(named[name]);
      subject.Compute(id, named[name].tokens.subspan(subject.cache->computed(id)));
      const SequenceId fork = *subject.cache->Fork(id, &subject.copies);
      subject.Compute(fork, named[name].tokens.last(1));
      subject.cache->Close(id);
      subject.cache->Close(fork);
      subject.cache->AdvanceTo(name * 10);
      const KvPin pin = subject.cache->pins().Pin(named[name], {name * 10 + 9});
      KV_CHECK(pin.outcome == KvPinOutcome::kPinned);
    }
    EXPECT_EQ(g_allocations.load() - before, 0u);
    EXPECT_GT(subject.cache->counters().evictions[0], 1000u);
    EXPECT_GT(subject.cache->counters().copies, 0u);
    subject.cache->CheckInvariants();
  }
}

INSTANTIATE_TEST_SUITE_P(Strategies, KvCacheAllocation, ::testing::ValuesIn(kAllKvStrategies),
                         [](const auto& param) {
                           return std::string(KvStrategyName(param.param));
                         });

}  // namespace
}  // namespace kvasir
