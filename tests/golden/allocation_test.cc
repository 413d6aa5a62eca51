// The steady decode step allocates nothing: neither on the engine thread nor on the workers.
//
// A program of its own, because it replaces the global operator new with one that counts.
#include <gtest/gtest.h>

#include <atomic>
#include <cstdlib>
#include <new>

#include "base/repeats_for_test.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"
#include "kv/kv_cache.h"
#include "model/hybrid_for_test.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/random_adapter.h"
#include "tests/golden/real_heads.h"

namespace {
std::atomic<uint64_t> allocation_count{0};

void* CountedAllocate(std::size_t size, std::size_t alignment) {
  allocation_count.fetch_add(1, std::memory_order_relaxed);
  void* memory =
      alignment <= alignof(std::max_align_t)
          ? std::malloc(size == 0 ? 1 : size)
          : std::aligned_alloc(alignment, (size + alignment - 1) / alignment * alignment);
  if (memory == nullptr) std::abort();
  return memory;
}
}  // namespace

// g++ does not see that the operators below belong together when it inlines only some of them.
#pragma GCC diagnostic ignored "-Wmismatched-new-delete"

void* operator new(std::size_t size) { return CountedAllocate(size, 1); }
void* operator new[](std::size_t size) { return CountedAllocate(size, 1); }
void* operator new(std::size_t size, std::align_val_t alignment) {
  return CountedAllocate(size, static_cast<std::size_t>(alignment));
}
void* operator new[](std::size_t size, std::align_val_t alignment) {
  return CountedAllocate(size, static_cast<std::size_t>(alignment));
}
void operator delete(void* memory) noexcept { std::free(memory); }
void operator delete[](void* memory) noexcept { std::free(memory); }
void operator delete(void* memory, std::size_t) noexcept { std::free(memory); }
void operator delete[](void* memory, std::size_t) noexcept { std::free(memory); }
void operator delete(void* memory, std::align_val_t) noexcept { std::free(memory); }
void operator delete[](void* memory, std::align_val_t) noexcept { std::free(memory); }

namespace kvasir {
namespace {

constexpr uint32_t kSequences = 8;
constexpr uint32_t kPromptTokens = 40;
constexpr uint32_t kSteps = 64;  // With 16-token blocks every sequence crosses four block borders.

void ExpectNoAllocation(const GoldenModel& model) {
  WorkerTeam team(2);
  RunnerOptions memory;
  memory.sequences = kSequences;
  memory.tokens = 120;
  memory.limits = {.max_rows = 64, .max_sequences = kSequences, .max_logits_rows = kSequences};
  const auto runner = MakeRunner(model.config, model.weights, team, memory);
  KvCache::Options options;
  options.layout = runner->kv_layout();
  // Too few for all that is published: the steps evict, too.
  options.block_counts.assign(options.layout.group_count(), 60);
  options.max_sequences = kSequences;
  options.max_sequence_tokens = 256;
  auto cache = KvCache::Create(options);
  ASSERT_TRUE(cache.ok());

  Batch batch;
  batch.sequences.reserve(kSequences);
  std::vector<SequenceId> ids;
  std::vector<TokenId> next(kSequences);
  std::vector<std::vector<BlockHash>> names(kSequences);
  std::vector<KvCopy> copies;
  copies.reserve(16);
  for (uint32_t s = 0; s < kSequences; ++s) {
    std::vector<TokenId> prompt;
    for (uint32_t i = 0; i < kPromptTokens; ++i) {
      prompt.push_back(TokenId{static_cast<int32_t>((100 + s * 50 + i) % model.config.vocab_size)});
    }
    names[s] = HashBlocks(BlockHash{}, prompt, options.layout.block_tokens);
    const std::optional<SequenceId> id = (*cache)->Open({BlockHash{}, prompt, names[s]});
    ASSERT_TRUE(id.has_value() && (*cache)->Reserve(*id, kPromptTokens, &copies));
    batch.sequences.resize(1);
    batch.sequences[0] = {prompt, 0, kPromptTokens - 1, (*cache)->view(*id)};
    runner->Run(batch);
    (*cache)->Commit(*id, prompt);
    next[s] = TokenId{static_cast<int32_t>(ArgMax(runner->logits(0)))};
    ids.push_back(*id);
  }

  const auto step = [&] {
    batch.sequences.resize(kSequences);
    for (uint32_t s = 0; s < kSequences; ++s) {
      ASSERT_TRUE((*cache)->Reserve(ids[s], 1, &copies));
      batch.sequences[s] = {{&next[s], 1}, (*cache)->computed(ids[s]), 0, (*cache)->view(ids[s])};
    }
    runner->CopyKv(copies);
    copies.clear();
    runner->Run(batch);
    for (uint32_t s = 0; s < kSequences; ++s) {
      (*cache)->Commit(ids[s], {&next[s], 1});
      next[s] = TokenId{static_cast<int32_t>(ArgMax(runner->logits(s)))};
    }
  };
  step();
  const uint64_t before = allocation_count.load();
  for (uint32_t i = 0; i < kSteps; ++i) step();
  EXPECT_EQ(allocation_count.load() - before, 0u);
  EXPECT_GT(before, 0u) << "the counter does not count";
}

TEST(SteadyDecodeAllocation, EveryRecurrentKind) {
  WorkerTeam team(2);
  const std::vector<TokenId> text = RandomHybrid::Text(1, kSteps);
  for (const Operation& kind : SmallRecurrentKinds()) {
    const RandomHybrid model(kind);
    const auto runner = model.Runner(team, 1);
    const PlainKv kv(runner->kv_memory(), 0, RandomHybrid::kContext);
    Batch batch;
    batch.sequences.resize(1);
    uint64_t before = 0;
    for (uint32_t i = 0; i < kSteps; ++i) {
      if (i == 1) before = allocation_count.load();
      batch.sequences[0] = {{&text[i], 1}, i, 0, kv.view(i, i + 1)};
      runner->Run(batch);
    }
    EXPECT_EQ(allocation_count.load() - before, 0u);
  }
}

TEST(SteadyDecodeAllocation, Adapters) {
  WorkerTeam team(2);
  const std::vector<TokenId> text = RandomHybrid::Text(1, kSteps);
  const RandomHybrid model(FeedForward{64}, WeightFormat::kQ8_0);
  const AdapterSource source = RandomAdapter(model.config(), model.weights(), 8);
  const auto adapter = AdapterWeights::Load(source, model.config(), model.weights(), team);
  const auto runner = model.Runner(team, 1);
  ASSERT_TRUE(runner->UseAdapters({&*adapter, 1}).ok());
  const PlainKv kv(runner->kv_memory(), 0, RandomHybrid::kContext);
  Batch batch;
  batch.sequences.resize(1);
  uint64_t before = 0;
  for (uint32_t i = 0; i < kSteps; ++i) {
    if (i == 1) before = allocation_count.load();
    batch.sequences[0] = {{&text[i], 1}, i, 0, kv.view(i, i + 1)};
    batch.sequences[0].adapter = BatchAdapter{.start = 5};
    runner->Run(batch);
  }
  EXPECT_EQ(allocation_count.load() - before, 0u);
}

void ExpectNoAllocation(const char* file_name, uint32_t layer_count) {
  const std::optional<std::string> path = GoldenModelPath(file_name);
  if (!path.has_value()) return;
  const std::string bytes = FirstLayersOf(*path, layer_count);
  ExpectNoAllocation(LoadFromBytes(BytesOf(bytes)));
}

TEST(SteadyDecodeAllocation, Gemma4) { ExpectNoAllocation(LoadRealHeads("gemma4", Gemma4Keys())); }
TEST(SteadyDecodeAllocation, LatentAttention) {
  ExpectNoAllocation(LoadRealHeads("latent_5", LatentKeys(5)));
}
TEST(SteadyDecodeAllocation, SmolLm2) { ExpectNoAllocation(kSmolLm2, 2); }
TEST(SteadyDecodeAllocation, Gemma3) {
  if (SkipsRepeat()) return;
  ExpectNoAllocation(kGemma3, 6);
}

TEST(SteadyDecodeAllocation, Experts) {
  const Routing routing = {8, 3, ExpertScoring::kSigmoid, 4, 2};
  const RandomHybrid model(Experts{.routing = routing, .width = 32, .shared_width = 64},
                           WeightFormat::kQ8_0);
  WorkerTeam team(2);
  const auto runner = model.Runner(team, 1);
  const PlainKv kv(runner->kv_memory(), 0, RandomHybrid::kContext);
  const std::vector<TokenId> text = RandomHybrid::Text(1, RandomHybrid::kContext);
  Batch batch;
  batch.sequences.resize(1);
  const uint64_t before = allocation_count.load();
  for (uint32_t start = 0, count = 1; count <= 64; start += count, count *= 2) {
    batch.sequences[0] = {std::span(text).subspan(start, count), start, count - 1, kv.view(start)};
    runner->Run(batch);
  }
  EXPECT_EQ(allocation_count.load() - before, 0u);
}

}  // namespace
}  // namespace kvasir
