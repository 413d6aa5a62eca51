// Reuse never changes an answer: one prompt, computed in every way that the engine knows, gives the
// same KV bytes and the same logits, compared with memcmp.
//
// Ways: single steps; chunks of 7, 64 and 512; beside strangers in the batch; 1, 2 and 3 threads;
// block sizes 16 to 256; AVX-512, AVX2 and scalar kernels; through the KvCache as miss, hit and
// fork; from stored blocks and a tail.
#include <gtest/gtest.h>

#include <algorithm>
#include <array>
#include <cmath>
#include <cstring>
#include <functional>
#include <string_view>

#include "base/repeats_for_test.h"
#include "base/rng.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/random_file_for_test.h"
#include "kernels/weights/random_low_bits_for_test.h"
#include "kv/kv_cache.h"
#include "kv/tails.h"
#include "model/hybrid_for_test.h"
#include "tests/golden/golden_model.h"
#include "tests/golden/real_heads.h"
#include "tests/golden/tiny_variants.h"

namespace kvasir {
namespace {

constexpr uint32_t kLogitsRows = 3;  // Logits of the last positions are compared.

struct Outcome {
  std::vector<float> kv;
  std::vector<float> logits;
};

bool SameBits(const std::vector<float>& a, const std::vector<float>& b) {
  return a.size() == b.size() && std::memcmp(a.data(), b.data(), a.size() * sizeof(float)) == 0;
}

struct Way {
  Isa isa = SupportedIsas().back();
  int threads = 2;
  uint32_t block_tokens = 16;
  uint32_t chunk = 64;
  uint32_t first_chunk = 0;  // 0: as long as the others.
  KvTypes types = {};
};

constexpr uint32_t kStrangers = 4;
constexpr uint32_t kSingleSteps = 40;

bool IsLarge(const GoldenModel& model) { return model.gguf.tensor_bytes() > 20'000'000; }

std::unique_ptr<CpuModelRunner> MakeRunner(const GoldenModel& model, const Way& way,
                                           WorkerTeam& team, uint32_t tokens,
                                           uint32_t sequences = 1 + kStrangers) {
  RunnerOptions options;
  options.sequences = sequences;
  options.tokens = tokens;
  options.block_tokens = way.block_tokens;
  options.types = way.types;
  options.limits = {.max_rows = 512, .max_sequences = 8, .max_logits_rows = 16};
  return MakeRunner(model.config, model.weights, team, options);
}

Outcome Compute(const GoldenModel& model, const std::vector<TokenId>& tokens, const Way& way) {
  SetActiveIsa(way.isa);
  WorkerTeam team(way.threads);
  const uint32_t count = static_cast<uint32_t>(tokens.size());
  const auto runner = MakeRunner(model, way, team, count);
  const PlainKv kv(runner->kv_memory(), 0, count);
  Outcome outcome;
  RunInChunks(
      *runner, kv, tokens, way.chunk, count - kLogitsRows,
      [&](uint32_t, std::span<const float> logits) {
        outcome.logits.insert(outcome.logits.end(), logits.begin(), logits.end());
      },
      way.first_chunk);
  outcome.kv = StoredKv(runner->kv_memory(), kv, 0, count);
  SetActiveIsa(SupportedIsas().back());
  return outcome;
}

// The prompt in chunks of random size, beside four sequences of other lengths and depths.
Outcome ComputeBesideStrangers(const GoldenModel& model, const std::vector<TokenId>& tokens,
                               const Way& way) {
  WorkerTeam team(2);
  const uint32_t count = static_cast<uint32_t>(tokens.size());
  const uint32_t longest = count + 100;
  const auto runner = MakeRunner(model, way, team, longest);
  Rng rng(7);
  struct Stream {
    std::vector<TokenId> tokens;
    PlainKv kv;
    uint32_t done = 0;
  };
  std::vector<Stream> streams;
  streams.push_back({tokens, PlainKv(runner->kv_memory(), 0, longest)});
  for (uint32_t i = 1; i <= kStrangers; ++i) {
    std::vector<TokenId> other(longest);
    for (TokenId& token : other) {
      token = TokenId{static_cast<int32_t>(rng.Below(model.config.vocab_size))};
    }
    streams.push_back({other, PlainKv(runner->kv_memory(), i, longest)});
  }
  Outcome outcome;
  while (streams[0].done < count) {
    Batch batch;
    std::vector<size_t> members;
    // The prompt's place in the batch changes from step to step.
    const size_t first = rng.Below(streams.size());
    for (size_t i = 0; i < streams.size(); ++i) {
      Stream& stream = streams[(first + i) % streams.size()];
      const uint32_t left = static_cast<uint32_t>(stream.tokens.size()) - stream.done;
      const bool is_prompt = &stream == &streams[0];
      const uint32_t want =
          static_cast<uint32_t>(rng.Below(3) == 0 ? 1 : rng.Between(1, is_prompt ? 60 : 15));
      if (left == 0) continue;
      BatchSequence sequence;
      sequence.tokens = std::span(stream.tokens).subspan(stream.done, std::min(left, want));
      sequence.start = stream.done;
      const uint32_t size = static_cast<uint32_t>(sequence.tokens.size());
      const uint32_t from = count - kLogitsRows;
      sequence.logits_begin =
          is_prompt ? (from <= stream.done ? 0 : std::min(size, from - stream.done)) : size;
      sequence.kv = stream.kv.view(stream.done, stream.done + size);
      batch.sequences.push_back(sequence);
      stream.done += size;
    }
    runner->Run(batch);
    for (uint32_t i = 0; i < batch.logits_row_count(); ++i) {
      const std::span<const float> row = runner->logits(i);
      outcome.logits.insert(outcome.logits.end(), row.begin(), row.end());
    }
  }
  outcome.kv = StoredKv(runner->kv_memory(), streams[0].kv, 0, count);
  return outcome;
}

// Runs the rest of an open sequence through the cache and returns the logits of the last position.
std::vector<float> Finish(KvCache& cache, ModelRunner& runner, SequenceId id,
                          const std::vector<TokenId>& tokens) {
  std::vector<float> logits;
  std::vector<KvCopy> copies;
  while (cache.computed(id) < tokens.size()) {
    const uint32_t start = cache.computed(id);
    const uint32_t count = std::min<uint32_t>(100, static_cast<uint32_t>(tokens.size()) - start);
    copies.clear();
    EXPECT_TRUE(cache.Reserve(id, count, &copies));
    runner.CopyKv(copies);
    BatchSequence sequence;
    sequence.tokens = std::span<const TokenId>(tokens).subspan(start, count);
    sequence.start = start;
    sequence.logits_begin = start + count == tokens.size() ? count - 1 : count;
    sequence.kv = cache.view(id);
    Batch batch;
    batch.sequences.push_back(sequence);
    runner.Run(batch);
    cache.Commit(id, sequence.tokens);
    if (batch.logits_row_count() == 1) {
      const std::span<const float> row = runner.logits(0);
      logits.assign(row.begin(), row.end());
    }
  }
  return logits;
}

// Replaces the cache's content by the first `count` tokens of a cached prompt, as a store keeps them.
void PassThroughStore(KvCache& cache, ModelRunner& runner, const KvPrompt& prompt, uint32_t count) {
  const KvLayout& layout = cache.layout();
  const uint32_t groups = layout.group_count();
  std::vector<std::span<const TokenId>> blocks;
  std::vector<std::vector<std::byte>> stored;  // [block][group]
  for (uint32_t i = 0; i < layout.BlocksFor(count); ++i) {
    const uint32_t rows = std::min(kUnitTokens, count - i * kUnitTokens);
    blocks.push_back(prompt.tokens.subspan(size_t{i} * kUnitTokens, rows));
    const BlockHash& parent = i == 0 ? prompt.root : prompt.names[i - 1];
    for (uint32_t group = 0; group < groups; ++group) {
      std::vector<std::byte>& bytes = stored.emplace_back(layout.block_bytes(group));
      runner.ReadKv(group, cache.FindTail(prompt.root, parent, blocks.back(), group), bytes);
      if (rows < kUnitTokens) ZeroUnusedRows(layout, group, rows, bytes);
    }
  }
  cache.EvictAll();
  const SequenceId held = cache.Hold(prompt).value();
  for (size_t i = 0; i < blocks.size(); ++i) {
    std::array<BlockId, kMaxKvGroups> to_fill{};
    ASSERT_TRUE(cache.AppendStored(held, blocks[i], UINT32_MAX, std::span(to_fill).first(groups)));
    for (uint32_t group = 0; group < groups; ++group) {
      runner.WriteKv(group, to_fill[group], stored[i * groups + group]);
    }
  }
  cache.Close(held);
  cache.CheckInvariants();
}

void ExpectSameThroughCache(const GoldenModel& model, const std::vector<TokenId>& tokens,
                            const Outcome& expected, const Way& way) {
  WorkerTeam team(2);
  constexpr uint32_t kStateSlots = 16;
  const auto runner = MakeRunner(model, way, team, 2048, kStateSlots);
  KvCache::Options options;
  options.layout = runner->kv_layout();
  options.block_counts.assign(options.layout.group_count(), 4 * options.layout.BlocksFor(2048));
  options.max_sequences = 4;
  options.max_sequence_tokens = 2048;
  options.states = {.slots = kStateSlots, .computing = 4};
  auto cache = KvCache::Create(options);
  ASSERT_TRUE(cache.ok());
  const std::vector<float> last(expected.logits.end() - model.config.vocab_size,
                                expected.logits.end());
  const BlockHash root{};
  const auto run = [&](const std::vector<TokenId>& prompt, uint32_t* reused) {
    const std::vector<BlockHash> names = HashBlocks(root, prompt, way.block_tokens);
    const std::optional<SequenceId> id = (*cache)->Open({root, prompt, names});
    *reused = (*cache)->computed(*id);
    const std::vector<float> logits = Finish(**cache, *runner, *id, prompt);
    (*cache)->Close(*id);
    return logits;
  };
  uint32_t reused = 0;
  EXPECT_TRUE(SameBits(run(tokens, &reused), last)) << "miss";
  EXPECT_EQ(reused, 0u);
  EXPECT_TRUE(SameBits(run(tokens, &reused), last)) << "full hit";
  const size_t all = tokens.size() - 1;
  // Staged keys and states: whole blocks, the last one that was begun after not among them.
  const KvLayout& layout = options.layout;
  EXPECT_EQ(reused, layout.staged() || layout.has_states() ? all / 16 * 16 : all);
  // A prompt that leaves the cached one in the middle, and then the first one again.
  std::vector<TokenId> other = tokens;
  for (size_t i = other.size() / 2 + 3; i < other.size(); ++i) other[i] = TokenId{5};
  const Outcome other_expected = Compute(model, other, way);
  EXPECT_TRUE(SameBits(run(other, &reused), {other_expected.logits.end() - model.config.vocab_size,
                                             other_expected.logits.end()}))
      << "partial hit";
  // With states, it goes back to the last checkpoint.
  EXPECT_GE(reused + (layout.has_states() ? layout.checkpoint_distance() : 0),
            tokens.size() / 2 / 16 * 16);
  EXPECT_TRUE(SameBits(run(tokens, &reused), last)) << "hit after a neighbour";

  // Two branches of a fork write behind the same partial block.
  const std::vector<TokenId> stem(tokens.begin(), tokens.end() - 5);
  const std::vector<BlockHash> names = HashBlocks(root, stem, way.block_tokens);
  const std::optional<SequenceId> a = (*cache)->Open({root, stem, names});
  Finish(**cache, *runner, *a, stem);
  std::vector<KvCopy> copies;
  const std::optional<SequenceId> b = (*cache)->Fork(*a, &copies);
  runner->CopyKv(copies);
  std::vector<TokenId> branch = stem;
  branch.insert(branch.end(), 5, TokenId{9});
  Finish(**cache, *runner, *b, branch);
  EXPECT_TRUE(SameBits(Finish(**cache, *runner, *a, tokens), last)) << "beside a forked branch";

  if (!(*cache)->has_tails()) return;
  (*cache)->Close(*a);
  (*cache)->Close(*b);
  const std::vector<BlockHash> all_names = HashBlocks(root, tokens, way.block_tokens);
  const auto stored = static_cast<uint32_t>(tokens.size() - 3);
  PassThroughStore(**cache, *runner, {root, tokens, all_names}, stored);
  EXPECT_TRUE(SameBits(run(tokens, &reused), last)) << "after a stored tail";
  EXPECT_EQ(reused, stored);
}

// Every way on one model.
void ExpectSameInEveryWay(const GoldenModel& model, const std::vector<TokenId>& tokens,
                          KvTypes types) {
  const uint32_t count = static_cast<uint32_t>(tokens.size());
  Way usual;
  usual.types = types;
  const Outcome expected = Compute(model, tokens, usual);
  ASSERT_EQ(expected.logits.size(), size_t{kLogitsRows} * model.config.vocab_size);
  const auto expect_same = [&](const Outcome& outcome, const std::string& name) {
    EXPECT_TRUE(outcome.kv == expected.kv) << "KV bytes differ: " << name;
    EXPECT_TRUE(SameBits(outcome.logits, expected.logits)) << "logits differ: " << name;
  };
  // Each differs from the usual way in several respects at once, and must still not differ in a bit.
  struct Change {
    uint32_t chunk;
    int threads;
    uint32_t block_tokens;
  };
  for (const Change& change : {Change{1, 2, 256}, Change{7, 1, 32}, Change{512, 3, 128}}) {
    Way way = usual;
    way.chunk = change.chunk;
    way.threads = change.threads;
    if (StateLayoutOf(model.config).bytes == 0) way.block_tokens = change.block_tokens;
    // The real models take long: single steps only for the last tokens.
    if (change.chunk == 1 && IsLarge(model)) way.first_chunk = count - kSingleSteps;
    expect_same(Compute(model, tokens, way),
                "chunk " + std::to_string(change.chunk) + ", " + std::to_string(change.threads) +
                    " threads, blocks of " + std::to_string(way.block_tokens));
  }
  expect_same(ComputeBesideStrangers(model, tokens, usual), "beside strangers");
  ExpectSameThroughCache(model, tokens, expected, usual);

  for (const Isa isa : SupportedIsas()) {
    if (isa == usual.isa) continue;
    Way way = usual;
    way.isa = isa;
    if (isa != Isa::kScalar) {
      way.chunk = 512;
      expect_same(Compute(model, tokens, way), std::string(IsaName(isa)));
      continue;
    }
    // Scalar code is slow: a short prompt says as much about the arithmetic.
    const std::vector<TokenId> some(tokens.begin(), tokens.begin() + (IsLarge(model) ? 20 : 40));
    const Outcome best = Compute(model, some, usual);
    way.chunk = 13;
    const Outcome outcome = Compute(model, some, way);
    EXPECT_TRUE(outcome.kv == best.kv) << "KV bytes differ: " << IsaName(isa);
    EXPECT_TRUE(SameBits(outcome.logits, best.logits)) << "logits differ: " << IsaName(isa);
  }
}

// With `layer_count`, only the model's first layers run.
void RunGate(const char* file_name, KvTypes types, uint32_t layer_count = 0) {
  const std::optional<std::string> path = GoldenModelPath(file_name);
  if (!path.has_value()) return;
  std::vector<TokenId> tokens = LoadGoldenRows(file_name)[0].tokens;
  // Across a border of 256, also in single steps, and across Gemma's window of 512.
  tokens.resize(std::string_view(file_name) == kGemma3 ? 540 : 280);
  if (layer_count == 0) return ExpectSameInEveryWay(LoadGoldenModel(*path), tokens, types);
  const std::string bytes = FirstLayersOf(*path, layer_count);
  ExpectSameInEveryWay(LoadFromBytes(BytesOf(bytes)), tokens, types);
}

// The same on small random models of every architecture, but those that `skips` names.
void RunGateOnVariants(KvTypes types, const std::function<bool(const TinyVariant&)>& skips) {
  size_t count = 0;
  PromptLengths lengths;
  for (const TinyVariant& variant : LoadTinyVariants()) {
    if (skips(variant)) continue;
    SCOPED_TRACE(variant.name);
    const GoldenModel model = LoadFromBytes(BytesOf(variant.file));
    Rng rng(11);
    std::vector<TokenId> tokens(lengths.For(model.config));
    for (TokenId& token : tokens) {
      token = TokenId{static_cast<int32_t>(rng.Below(model.config.vocab_size))};
    }
    ExpectSameInEveryWay(model, tokens, types);
    ++count;
  }
  EXPECT_GE(count, 8u);
}

constexpr KvTypes kInt8{KvType::kInt8, KvType::kInt8};
constexpr KvTypes kInt4{KvType::kInt4, KvType::kInt4};
constexpr KvTypes kR8{KvType::kR8, KvType::kR8};
constexpr KvTypes kMixed{KvType::kInt8, KvType::kInt4};

bool IsDeep(const TinyVariant& variant) { return variant.name.find("27b") != std::string::npos; }
// What meets the quantized kernels in a way of its own: caps, biases, fused and turned parts.
bool IsPlain(const TinyVariant& variant) {
  for (const char* part :
       {"gemma2_caps", "gemma2_window", "gemma3_bools", "head_80", "qwen2_untied", "biases",
        "phi3_long", "phi3_window", "phi3_partial", "mistral_window"}) {
    if (variant.name.find(part) != std::string::npos) return false;
  }
  return true;
}

TEST(InvarianceGate, EveryArchitecture) { RunGateOnVariants({}, IsDeep); }
TEST(InvarianceGate, EveryArchitectureInt8) { RunGateOnVariants(kInt8, IsPlain); }
TEST(InvarianceGate, EveryArchitectureInt4) { RunGateOnVariants(kInt4, IsPlain); }
TEST(InvarianceGate, EveryArchitectureR8Kv) { RunGateOnVariants(kR8, IsPlain); }
TEST(InvarianceGate, Gemma4WithRealHeads) {
  for (const KvTypes types : {KvTypes{}, kInt8, kInt4, kR8}) {
    SCOPED_TRACE(KvTypesName(types));
    ExpectSameInEveryWay(LoadRealHeads("gemma4", Gemma4Keys()), RealHeadsTokens(280), types);
  }
}
TEST(InvarianceGate, LatentAttentionWithRealHeads) {
  ExpectSameInEveryWay(LoadRealHeads("latent_5", LatentKeys(5)), RealHeadsTokens(280), {});
}
TEST(InvarianceGate, LatentAttentionWithMoreHeadsThanATileHolds) {
  ExpectSameInEveryWay(LoadRealHeads("latent_66", LatentKeys(66, 32, 128)), RealHeadsTokens(48),
                       {});
}
TEST(InvarianceGate, SmolLm2) { RunGate(kSmolLm2, {}, 3); }
// Some activations become very large only in later layers.
TEST(InvarianceGate, AllLayersOfSmolLm2OnEveryInstructionSet) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path.has_value()) return;
  const GoldenModel& model = LoadGoldenModel(*path);
  std::vector<TokenId> tokens = LoadGoldenRows(kSmolLm2)[0].tokens;
  tokens.resize(20);
  const Outcome expected = Compute(model, tokens, {});
  for (const Isa isa : SupportedIsas()) {
    Way way;
    way.isa = isa;
    way.chunk = isa == Isa::kScalar ? 13 : 1;
    const Outcome outcome = Compute(model, tokens, way);
    EXPECT_TRUE(outcome.kv == expected.kv) << "KV bytes differ: " << IsaName(isa);
    EXPECT_TRUE(SameBits(outcome.logits, expected.logits)) << "logits differ: " << IsaName(isa);
  }
}
TEST(InvarianceGate, Gemma3) {
  if (SkipsRepeat()) return;
  RunGate(kGemma3, {});
}
TEST(InvarianceGate, SmolLm2Int8) {
  if (SkipsRepeat()) return;
  RunGate(kSmolLm2, kInt8);
}
TEST(InvarianceGate, Gemma3Int8) {
  if (SkipsRepeat()) return;
  RunGate(kGemma3, kInt8);
}
TEST(InvarianceGate, SmolLm2Int4) {
  if (SkipsRepeat()) return;
  RunGate(kSmolLm2, kInt4);
}
// Five layers with a window, and one without.
TEST(InvarianceGate, Gemma3Int4) { RunGate(kGemma3, kInt4, 6); }
TEST(InvarianceGate, SmolLm2R8Kv) {
  if (SkipsRepeat()) return;
  RunGate(kSmolLm2, kR8);
}
TEST(InvarianceGate, SmolLm2KeysInt8ValuesInt4) {
  if (SkipsRepeat()) return;
  RunGate(kSmolLm2, kMixed);
}

TEST(InvarianceGate, EveryRecurrentKind) {
  for (const Operation& kind : SmallRecurrentKinds()) {
    const RandomHybrid hybrid(kind, WeightFormat::kQ8_0);
    SCOPED_TRACE(hybrid.config().layers[0].parts[0].kind());
    ModelConfig config = hybrid.config();
    config.context_length = 2048;
    WorkerTeam team(1);
    const GoldenModel model = {MappedFile(), *GgufFile::Parse(BytesOf(hybrid.bytes())), config,
                               *Weights::Load(hybrid.file(), config, team, {})};
    for (const KvTypes types : {KvTypes{}, kInt4, kR8}) {
      ExpectSameInEveryWay(model, RandomHybrid::Text(4, 150), types);
    }
  }
}

TEST(InvarianceGate, R8WeightsWithRealHeads) {
  ExpectSameInEveryWay(LoadRealHeads("gemma4", Gemma4Keys(), WeightFormat::kR8),
                       RealHeadsTokens(80), {});
  ExpectSameInEveryWay(LoadRealHeads("latent_5", LatentKeys(5), WeightFormat::kR8),
                       RealHeadsTokens(80), {});
}

// AVX2 has kernels of its own for a few rows: sweeps of Q8_0, and tiles of Q4_0 for 6 to 8 rows.
TEST(InvarianceGate, StepsOfAFewRowsOnEveryInstructionSet) {
  for (const WeightFormat format : {WeightFormat::kQ8_0, WeightFormat::kQ4_0}) {
    const GoldenModel& model = LoadRealHeads("gemma4", Gemma4Keys(), format);
    const std::vector<TokenId> tokens = RealHeadsTokens(80);
    const Outcome expected = Compute(model, tokens, {.chunk = 512});
    for (const Isa isa : SupportedIsas()) {
      if (isa == Isa::kScalar) continue;
      for (const uint32_t chunk : {3, 6, 7, 8, 16, 40}) {
        // A single worker's claims are large enough for sweeps.
        const Outcome outcome = Compute(model, tokens, {.isa = isa, .threads = 1, .chunk = chunk});
        EXPECT_TRUE(outcome.kv == expected.kv) << IsaName(isa) << ", chunk " << chunk;
        EXPECT_TRUE(SameBits(outcome.logits, expected.logits)) << IsaName(isa) << ", " << chunk;
      }
    }
  }
}

// As in published files, the matrices take turns with several formats. Each has tiles of its own for a
// few rows, and an expert gets fewer rows than its step has.
TEST(InvarianceGate, FewRowsOfExpertsInMixedFormats) {
  using enum WeightFormat;
  constexpr WeightFormat kFormats[] = {kQ3_K, kQ4_K, kQ5_K, kQ6_K, kIQ4_XS, kMXFP4, kQ5_0};
  const RandomHybrid hybrid(Experts{.routing = {5, 2}, .width = 256, .shared_width = 256}, kQ4_0,
                            256);
  std::vector<GgufTensor> tensors(hybrid.file().tensors().begin(), hybrid.file().tensors().end());
  std::vector<std::vector<std::byte>> matrices;
  Rng rng(3);
  for (GgufTensor& tensor : tensors) {
    if (tensor.format != kQ4_0) continue;
    const WeightFormat format = kFormats[matrices.size() % std::size(kFormats)];
    // Super-blocks multiply these scales by large integers.
    const Scales scales =
        TraitsOf(format).has_super_blocks() ? Scales::kSubnormal : Scales::kOrdinary;
    tensor.format = format;
    tensor.bytes = matrices.emplace_back(
        RandomFile(format, static_cast<uint32_t>(tensor.rows()), 256, scales, rng));
  }
  ASSERT_GE(matrices.size(), 2 * std::size(kFormats));
  const std::string header = GgufWriter().Finish();
  GgufFile file = *GgufFile::Assemble(BytesOf(header), tensors, 0);
  WorkerTeam team(1);
  Weights weights = *Weights::Load(file, hybrid.config(), team, {});
  const GoldenModel model = {MappedFile(), std::move(file), hybrid.config(), std::move(weights)};

  const std::vector<TokenId> tokens = RandomHybrid::Text(4, 30);
  const Outcome expected = Compute(model, tokens, {.isa = Isa::kScalar});
  ASSERT_TRUE(std::ranges::all_of(expected.logits, [](float x) { return std::isfinite(x); }));
  for (const Isa isa : SupportedIsas()) {
    if (isa == Isa::kScalar) continue;
    for (uint32_t chunk = 1; chunk <= 13; ++chunk) {
      const Outcome outcome = Compute(model, tokens, {.isa = isa, .chunk = chunk});
      EXPECT_TRUE(outcome.kv == expected.kv) << IsaName(isa) << ", chunk " << chunk;
      EXPECT_TRUE(SameBits(outcome.logits, expected.logits)) << IsaName(isa) << ", " << chunk;
    }
  }
}

TEST(InvarianceGate, R8WeightsInEveryKind) {
  for (const Operation& kind : KindsForR8()) {
    const RandomHybrid hybrid(kind, WeightFormat::kR8);
    SCOPED_TRACE(kind.index());
    ModelConfig config = hybrid.config();
    config.context_length = 2048;
    WorkerTeam team(1);
    const GoldenModel model = {MappedFile(), *GgufFile::Parse(BytesOf(hybrid.bytes())), config,
                               *Weights::Load(hybrid.file(), config, team, {})};
    ExpectSameInEveryWay(model, RandomHybrid::Text(4, 150), {});
  }
}

// The matrices take turns with the seven formats that can stay compact.
TEST(InvarianceGate, CompactWeights) {
  const RandomHybrid hybrid(Experts{.routing = {5, 2}, .width = 256, .shared_width = 256},
                            WeightFormat::kIQ3_XXS, 256);
  std::vector<GgufTensor> tensors(hybrid.file().tensors().begin(), hybrid.file().tensors().end());
  std::vector<LowBitMatrix> matrices;
  matrices.reserve(tensors.size());
  Rng rng(3);
  for (GgufTensor& tensor : tensors) {
    if (tensor.format != WeightFormat::kIQ3_XXS) continue;
    const LowBitMatrix& matrix = matrices.emplace_back(
        RandomLowBitMatrix(kLowBitGgufTypes.at(matrices.size() % kLowBitGgufTypes.size()),
                           static_cast<uint32_t>(tensor.rows()), 256, Scales::kSubnormal, rng));
    tensor.format = matrix.format;
    tensor.narrow = matrix.narrow;
    tensor.bytes = matrix.rows;
  }
  ASSERT_GE(matrices.size(), 2 * kLowBitGgufTypes.size());
  const std::string header = GgufWriter().Finish();
  const auto load = [&](LowBits low_bits) -> GoldenModel {
    GgufFile file = *GgufFile::Assemble(BytesOf(header), tensors, 0);
    ModelConfig config = hybrid.config();
    config.context_length = 2048;
    WeightsLoadOptions options;
    options.low_bits = low_bits;
    WorkerTeam team(1);
    Weights weights = *Weights::Load(file, config, team, options);
    return {MappedFile(), std::move(file), std::move(config), std::move(weights)};
  };
  const GoldenModel wide = load(LowBits::kWide), compact = load(LowBits::kCompact);
  EXPECT_LT(compact.weights.packed_bytes(), wide.weights.packed_bytes() / 3 * 2);
  const std::vector<TokenId> tokens = RandomHybrid::Text(4, 80);
  const Outcome expected = Compute(wide, tokens, {}), outcome = Compute(compact, tokens, {});
  EXPECT_TRUE(outcome.kv == expected.kv);
  EXPECT_TRUE(SameBits(outcome.logits, expected.logits));
  ExpectSameInEveryWay(compact, tokens, {});
}

}  // namespace
}  // namespace kvasir
