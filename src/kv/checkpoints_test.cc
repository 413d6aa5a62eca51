#include "kv/checkpoints.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdint>
#include <vector>

#include "kv/cache_for_test.h"
#include "kv/sizing.h"

namespace kvasir {
namespace {

// A block has 1,024 bytes, so checkpoints are 128 tokens apart.
KvCache::Options HybridOptions(StateCounts states) {
  KvCache::Options options;
  options.layout.groups = {{{0}, 1, 16, 0}};
  options.layout.state = {.bytes = 8000, .inputs_bytes = 640};
  options.block_counts = {1000};
  options.max_sequences = 4;
  options.max_sequence_tokens = 2048;
  options.states = states;
  return options;
}

void ServeChat(CheckedCache& cache, const std::vector<TokenId>& tokens, uint32_t system_tokens) {
  KvPrompt prompt = cache.Named(tokens);
  prompt.places.system_tokens = system_tokens;
  const SequenceId id = cache->Open(prompt).value_or(SequenceId{});
  EXPECT_TRUE(cache.Compute(id, tokens));
  cache->Close(id);
}

TEST(Checkpoints, OneStepLeavesAllCheckpointsOfAPrompt) {
  CheckedCache cache(HybridOptions({.slots = 16, .computing = 2}));
  ServeChat(cache, Prompt(1, 410), /*system_tokens=*/70);
  const auto hit = [&](uint32_t shared) {
    return cache.Match(Join(Prompt(1, shared), Prompt(2, 9)));
  };
  EXPECT_EQ(hit(63), 0u);
  EXPECT_EQ(hit(127), 64u);
  EXPECT_EQ(hit(255), 128u);
  EXPECT_EQ(hit(383), 256u);
  EXPECT_EQ(hit(399), 384u);
  EXPECT_EQ(hit(410), 400u);
  EXPECT_EQ(cache->checkpoints()->counters().taken, 5u);
  EXPECT_EQ(cache->MatchKvTokens(cache.Named(Join(Prompt(1, 255), Prompt(2, 9)))), 255u);
}

TEST(Checkpoints, ASingleSlotStillServesEveryNextTurn) {
  CheckedCache cache(HybridOptions({.slots = 1, .computing = 1}));
  EXPECT_EQ(cache.Serve(Prompt(1, 200)), 0u);
  EXPECT_EQ(cache.Serve(Prompt(1, 300)), 192u);
  EXPECT_EQ(cache.Serve(Prompt(1, 400)), 288u);
  EXPECT_GT(cache->checkpoints()->counters().skipped, 0u);
}

TEST(Checkpoints, TheSystemPromptOutlivesTheTurnsOfALongChat) {
  CheckedCache cache(HybridOptions({.slots = 6, .computing = 1}));
  for (uint32_t tokens = 200; tokens < 2000; tokens += 100) {
    EXPECT_GE(cache.Match(Prompt(1, tokens)) + 16, tokens > 200 ? tokens - 100 : 0);
    ServeChat(cache, Prompt(1, tokens), /*system_tokens=*/100);
  }
  EXPECT_EQ(cache.Match(Join(Prompt(1, 100), Prompt(2, 9))), 96u);
}

TEST(Checkpoints, ACheckpointTakesNoSlotThatAnotherSequenceNeeds) {
  CheckedCache cache(HybridOptions({.slots = 3, .computing = 3}));
  std::vector<SequenceId> ids;
  for (const int name : {1, 2, 3})
    ids.push_back(cache.Open(Prompt(name, 500)).value_or(SequenceId{}));
  for (const SequenceId id : ids) EXPECT_TRUE(cache.Reserve(id, 500));
  cache->CheckInvariants();
  EXPECT_FALSE(cache.Fork(ids[0]).has_value()) << "there are no newest inputs for a fourth";
}

TEST(Checkpoints, APinKeepsItsLastStateUnderTheNameThatWasAskedFor) {
  CheckedCache cache(HybridOptions({.slots = 4, .computing = 1}));
  const KvPinTerms terms{.until = 1000};
  cache.Serve(Prompt(1, 250));
  const KvPrompt prompt = cache.Named(Prompt(1, 160));
  const KvPin pin = cache->pins().Pin(prompt, terms);
  EXPECT_EQ(pin.tokens, 128u);
  EXPECT_EQ(pin.hash, prompt.names.back());
  EXPECT_EQ(cache.Pin(Prompt(1, 250), terms).tokens, 240u);
  EXPECT_TRUE(cache.Pin(Prompt(1, 230), terms).of_states) << "pins get half of the slots";
  for (int name = 2; name < 9; ++name) cache.Serve(Prompt(name, 900));
  EXPECT_EQ(cache.Match(Prompt(1, 160)), 128u);
  EXPECT_TRUE(cache->pins().Unpin(kRoot, pin.hash));
  cache->CheckInvariants();
}

TEST(Checkpoints, StatesStayWithinTheirShareOfTheMemory) {
  const KvLayout layout = HybridOptions({}).layout;
  EXPECT_LE(layout.block_bytes(layout.state_group()), layout.block_bytes(0));
  EXPECT_GE(layout.state_slot_bytes(), layout.state.bytes);
  const uint64_t least = StateBytes(layout, kLeastStates);
  for (uint64_t bytes = least + 50'000; bytes < 1'000'000; bytes += 7001) {
    const StateCounts counts = StateCountsIn(layout, bytes, 50'000, /*max_sequences=*/16);
    EXPECT_LE(StateBytes(layout, counts), std::max(least, std::min(bytes / 2, bytes - 50'000)));
    EXPECT_GE(counts.slots, std::max(kLeastStates.slots, 2 * counts.computing));
    EXPECT_TRUE(counts.computing >= 1 && counts.computing <= 16);
  }
}

}  // namespace
}  // namespace kvasir
