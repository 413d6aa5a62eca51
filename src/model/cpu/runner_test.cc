// The forward pass on tiny models: what it counts, and that sharing blocks changes no bit. That its
// numbers are right is tested on real models (tests/golden).
#include "model/cpu/runner.h"

#include <gtest/gtest.h>

#include <bit>
#include <cstring>
#include <memory>
#include <string>
#include <vector>

#include "gguf/tiny_model_for_test.h"
#include "kernels/attention/attention.h"
#include "kernels/rows/logits_row.h"
#include "kernels/rows/row_ops.h"
#include "model/config/config_for_test.h"
#include "model/plain_kv_for_test.h"

namespace kvasir {
namespace {

constexpr uint32_t kBlockTokens = 16;
constexpr uint32_t kMostSequences = 10;  // Streams of one runner, and their longest.
constexpr uint32_t kMostTokens = 560;

// A tiny model, ready to run.
class TinyRunner {
 public:
  TinyRunner(const std::string& arch, const TinyShape& shape, int workers, double logit_scale = 1.0)
      : bytes_(TinyModel(arch, shape)), team_(workers) {
    file_ = std::make_unique<GgufFile>(*GgufFile::Parse(BytesOf(bytes_)));
    config_ = *ReadModelConfig(*file_);
    config_.logit_scale = logit_scale;
    weights_ = std::make_unique<Weights>(*Weights::Load(*file_, config_, team_, {}));
    StepLimits limits;
    limits.max_rows = kMostTokens;
    limits.max_sequences = 8;
    limits.max_logits_rows = 16;
    KvMemory memory = PlainMemory(config_, kMostSequences, kMostTokens, kBlockTokens);
    runner_ = *CpuModelRunner::Create(config_, *weights_, std::move(memory), limits, team_);
  }

  const ModelConfig& config() const { return config_; }
  const Weights& weights() const { return *weights_; }
  CpuModelRunner& runner() { return *runner_; }

 private:
  std::string bytes_;
  WorkerTeam team_;
  std::unique_ptr<GgufFile> file_;
  ModelConfig config_;
  std::unique_ptr<Weights> weights_;
  std::unique_ptr<CpuModelRunner> runner_;
};

std::vector<TokenId> RandomTokens(uint32_t count, uint64_t seed, uint32_t vocab) {
  Rng rng(seed);
  std::vector<TokenId> tokens;
  for (uint32_t i = 0; i < count; ++i) {
    tokens.push_back(TokenId{static_cast<int32_t>(rng.Below(vocab))});
  }
  return tokens;
}

// The tokens of one sequence and KV blocks for them.
class Stream {
 public:
  Stream(const CpuModelRunner& runner, uint32_t sequence, std::vector<TokenId> tokens)
      : memory_(runner.kv_memory()),
        kv_(memory_, sequence, kMostTokens),
        tokens_(std::move(tokens)) {}

  void ShareBlocks(const Stream& other, uint32_t count) { kv_.ShareBlocks(other.kv_, count); }

  BatchSequence Rows(uint32_t start, uint32_t count, uint32_t logits_begin) const {
    return {std::span(tokens_).subspan(start, count), start, logits_begin, kv_.view(start)};
  }

  // Computes tokens [start, end) alone.
  void Prefill(CpuModelRunner& runner, uint32_t start, uint32_t end) const {
    for (uint32_t p = start; p < end; p += 50) {
      Batch batch;
      const uint32_t count = std::min(50u, end - p);
      batch.sequences = {Rows(p, count, count)};
      runner.Run(batch);
    }
  }

  bool SameBlocks(const Stream& other) const {
    const KvLayout& layout = memory_.layout();
    for (uint32_t g = 0; g < layout.group_count(); ++g) {
      for (size_t b = 0; b < layout.BlocksFor(static_cast<uint32_t>(tokens_.size())); ++b) {
        if (std::memcmp(memory_.block(g, kv_.blocks()[b]), memory_.block(g, other.kv_.blocks()[b]),
                        layout.block_bytes(g)) != 0) {
          return false;
        }
      }
    }
    return true;
  }

 private:
  const KvMemory& memory_;
  PlainKv kv_;
  std::vector<TokenId> tokens_;
};

size_t MatrixBytes(const PackedMatrix& matrix) {
  return matrix.panel_count() * PackedPanelBytes(matrix.format, matrix.cols);
}

size_t MatrixBytes(const BoundPart& part) {
  size_t bytes = 0;
  for (const PackedMatrix& matrix : part.weights.matrices) bytes += MatrixBytes(matrix);
  return bytes;
}

// Every matrix of the layers once, the head when logits are wanted, and a row of embeddings each.
uint64_t WeightBytes(const TinyRunner& tiny, uint32_t rows, bool logits) {
  const Weights& weights = tiny.weights();
  uint64_t bytes = logits ? MatrixBytes(weights.head()) : 0;
  for (const BoundPart& part : weights.Bind(tiny.config())) bytes += MatrixBytes(part);
  const PackedMatrix& table = weights.token_embedding();
  return bytes + rows * PackedPanelBytes(table.format, table.cols) / kPanelRows;
}

// What further row blocks add to that. After its attention, the last layer has only a few rows.
uint64_t RereadBytes(const TinyRunner& tiny, uint32_t rows) {
  const std::vector<BoundPart> parts = tiny.weights().Bind(tiny.config());
  const std::byte* const last_output = parts[parts.size() - 2].matrix(Attention::kOutput).bytes;
  uint64_t bytes = 0;
  for (size_t i = 0; i + 1 < parts.size(); ++i) {
    for (const PackedMatrix& matrix : parts[i].weights.matrices) {
      if (matrix.bytes == last_output) continue;
      bytes += MatrixBytes(matrix) * (RowBlocks(rows, matrix.cols) - 1);
    }
  }
  return bytes;
}

// K and V units that a single row at `position` sees, in all layers and KV heads.
uint64_t KvBytesOfRow(const ModelConfig& config, uint32_t position) {
  uint64_t units = 0;
  for (uint32_t i = 0; i < config.layer_count(); ++i) {
    const Attention& layer = AttentionOf(config, i);
    const uint32_t first =
        layer.window == 0 || position < layer.window ? 0 : position - layer.window + 1;
    units += position / kUnitTokens + 1 - first / kUnitTokens;
  }
  return 2 * units * AttentionOf(config).kv_width() * kUnitTokens * sizeof(uint16_t);
}

TEST(CpuModelRunner, CountsWhatAStepMoves) {
  for (const char* arch : {"llama", "gemma3"}) {
    for (const int workers : {1, 2, 3}) {
      SCOPED_TRACE(testing::Message() << arch << " " << workers);
      TinyRunner tiny(arch, {.layers = 7}, workers);
      const ModelConfig& config = tiny.config();
      const Stream stream(tiny.runner(), 0, RandomTokens(100, 1, config.vocab_size));
      Batch prefill;
      prefill.sequences = {stream.Rows(0, 40, 40)};
      tiny.runner().Run(prefill);
      const uint64_t kv_row =
          uint64_t{config.layer_count()} * 2 * AttentionOf(config).kv_width() * 2;
      StepCounters step = tiny.runner().last_step();
      EXPECT_EQ(step.rows, 40u);
      // Without logits, the last layer ends as soon as its KV is stored.
      const std::vector<BoundPart> parts = tiny.weights().Bind(config);
      const PackedMatrix& last_output = parts[parts.size() - 2].matrix(Attention::kOutput);
      EXPECT_EQ(step.weight_bytes, WeightBytes(tiny, 40, false) - MatrixBytes(last_output) -
                                       MatrixBytes(parts.back()));
      EXPECT_EQ(step.kv_written_bytes, 40 * kv_row);

      Batch decode;
      decode.sequences = {stream.Rows(40, 1, 0)};
      tiny.runner().Run(decode);
      step = tiny.runner().last_step();
      EXPECT_EQ(step.steps, 1u);
      EXPECT_EQ(step.rows, 1u);
      EXPECT_EQ(step.weight_bytes, WeightBytes(tiny, 1, true));
      EXPECT_EQ(step.kv_written_bytes, kv_row);
      EXPECT_EQ(step.kv_read_bytes, KvBytesOfRow(config, 40));
      EXPECT_EQ(step.barriers, uint64_t{config.layer_count()} * 5 + 3);
      tiny.runner().Run(decode);
      EXPECT_EQ(tiny.runner().last_step().barriers, step.barriers);
      EXPECT_EQ(tiny.runner().last_step().kv_read_bytes, step.kv_read_bytes);
      EXPECT_EQ(tiny.runner().totals().steps, 3u);
      EXPECT_EQ(tiny.runner().totals().rows, 42u);
    }
  }
}

struct LogitsOf {
  std::vector<float> all;

  LogitsOf(CpuModelRunner& runner, const Batch& batch) {
    runner.Run(batch);
    for (uint32_t row = 0; row < batch.logits_row_count(); ++row) {
      const std::span<const float> logits = runner.logits(row);
      all.insert(all.end(), logits.begin(), logits.end());
    }
  }
};

// Steps of one row neither divide their rows into blocks nor drop any in the last layer.
TEST(CpuModelRunner, AWideStepGivesTheLogitsOfSingleSteps) {
  const TinyShape shape = {.d_model = 2048, .context = kMostTokens};
  const struct {
    uint32_t rows, logits_begin;
  } parts[] = {{1, 0}, {150, 150}, {390, 387}, {4, 0}, {15, 15}};
  for (const char* arch : {"llama", "gemma3"}) {
    TinyRunner tiny(arch, shape, 3);
    std::vector<Stream> streams;
    streams.reserve(2 * std::size(parts));
    const auto open = [&](uint32_t rows) -> const Stream& {
      return streams.emplace_back(tiny.runner(), streams.size(),
                                  RandomTokens(rows, rows, shape.vocab));
    };
    Batch wide;
    std::vector<float> expected;
    for (const auto& [rows, logits_begin] : parts) {
      wide.sequences.push_back(open(rows).Rows(0, rows, logits_begin));
      const Stream& alone = open(rows);
      for (uint32_t row = 0; row < rows; ++row) {
        Batch single;
        single.sequences = {alone.Rows(row, 1, row < logits_begin ? 1 : 0)};
        const LogitsOf logits(tiny.runner(), single);
        expected.insert(expected.end(), logits.all.begin(), logits.all.end());
      }
    }
    ASSERT_EQ(expected.size(), 8 * shape.vocab);
    EXPECT_EQ(LogitsOf(tiny.runner(), wide).all, expected) << arch;
    ASSERT_GT(RowBlocks(wide.row_count(), shape.d_model), 1u);
    EXPECT_EQ(tiny.runner().last_step().weight_bytes,
              WeightBytes(tiny, wide.row_count(), true) + RereadBytes(tiny, wide.row_count()));
    for (size_t i = 0; i < streams.size(); i += 2)
      EXPECT_TRUE(streams[i].SameBlocks(streams[i + 1])) << arch << " " << i;
  }
}

// Halving is exact, so the model without the scale is the judge.
TEST(CpuModelRunner, AScaleOfTheLogitsSparesTheHiddenState) {
  const TinyShape shape = {.d_model = 128, .vocab = 1000, .q8_head = true};
  TinyRunner plain("llama", shape, 2);
  TinyRunner halved("llama", shape, 2, /*logit_scale=*/0.5);
  const Stream a(plain.runner(), 0, RandomTokens(3, 1, shape.vocab));
  const Stream b(halved.runner(), 0, RandomTokens(3, 1, shape.vocab));
  Batch batch;
  batch.sequences = {a.Rows(0, 3, 2)};
  std::vector<float> expected = LogitsOf(plain.runner(), batch).all;
  for (float& logit : expected) logit /= 2;
  batch.sequences[0].kv = b.Rows(0, 3, 2).kv;
  const LogitsOf whole(halved.runner(), batch);
  EXPECT_EQ(whole.all, expected);
  batch.sequences[0].hidden_only = true;
  halved.runner().Run(batch);
  batch.sequences[0].kv = a.Rows(0, 3, 2).kv;
  plain.runner().Run(batch);
  const std::span<const float> hidden = plain.runner().hidden(0);
  EXPECT_EQ(std::memcmp(halved.runner().hidden(0).data(), hidden.data(), hidden.size_bytes()), 0);
}

TEST(CpuModelRunner, HiddenStatesCostNoLogitsAndChangeNoneOfOthers) {
  TinyRunner tiny("llama", {.d_model = 128, .vocab = 1000}, 2);
  CpuModelRunner& runner = tiny.runner();
  const auto copy = [](std::span<const float> row) { return std::vector(row.begin(), row.end()); };
  for (const uint32_t rows : {1u, 7u}) {
    const Stream a(runner, 0, RandomTokens(rows, 1, 1000));
    const Stream b(runner, 1, RandomTokens(rows, 2, 1000));
    BatchSequence embedded = a.Rows(0, rows, 0);
    runner.Run({{embedded}});
    const uint64_t with_logits = runner.last_step().weight_bytes;
    embedded.hidden_only = true;
    runner.Run({{embedded}});
    EXPECT_EQ(runner.last_step().weight_bytes, with_logits - MatrixBytes(tiny.weights().head()));
    const std::vector<float> hidden = copy(runner.hidden(rows - 1));
    runner.Run({{b.Rows(0, rows, rows - 1)}});
    const std::vector<float> logits = copy(runner.logits(0));
    runner.Run({{embedded, b.Rows(0, rows, rows - 1)}});
    EXPECT_EQ(copy(runner.hidden(rows - 1)), hidden);
    EXPECT_EQ(copy(runner.logits(rows)), logits);
  }
}

// The same batch over copied and over shared blocks of a prefix that ends inside a chunk: the same
// logits and KV, and the prefix's whole chunk is read once instead of five times. One row a sequence,
// and drafts.
TEST(CpuModelRunner, SharedBlocksAreReadOnceAndChangeNothing) {
  constexpr uint32_t kPrefix = 300;
  constexpr uint32_t kSharedBlocks = kPrefix / kBlockTokens;
  constexpr uint32_t kSequences = 5;
  for (const char* arch : {"llama", "gemma2", "gemma3", "qwen3", "phi3"}) {
    for (const uint32_t drafts : {1u, 3u}) {
      SCOPED_TRACE(testing::Message() << arch << " " << drafts);
      TinyRunner tiny(arch, {.layers = 7, .context = 512, .window = 100}, 2);
      const uint32_t vocab = tiny.config().vocab_size;
      const std::vector<TokenId> prefix = RandomTokens(kPrefix, 1, vocab);
      std::vector<Stream> copied;
      std::vector<Stream> shared;
      Batch over_copied;
      Batch over_shared;
      for (uint32_t s = 0; s < kSequences; ++s) {
        std::vector<TokenId> tokens = prefix;
        const std::vector<TokenId> own = RandomTokens(20 + s, s + 2, vocab);
        tokens.insert(tokens.end(), own.begin(), own.end());
        copied.emplace_back(tiny.runner(), s, tokens);
        shared.emplace_back(tiny.runner(), kSequences + s, tokens);
      }
      for (uint32_t s = 0; s < kSequences; ++s) {
        if (s > 0) shared[s].ShareBlocks(shared[0], kSharedBlocks);
        const uint32_t start = kPrefix + 20 + s - drafts;
        copied[s].Prefill(tiny.runner(), 0, start);
        shared[s].Prefill(tiny.runner(), s == 0 ? 0 : kSharedBlocks * kBlockTokens, start);
        over_copied.sequences.push_back(copied[s].Rows(start, drafts, drafts - 1));
        over_shared.sequences.push_back(shared[s].Rows(start, drafts, drafts - 1));
      }
      tiny.runner().Run(over_copied);
      const StepCounters alone = tiny.runner().last_step();
      std::vector<std::vector<float>> logits;
      for (uint32_t s = 0; s < kSequences; ++s) {
        const std::span<const float> row = tiny.runner().logits(s);
        logits.emplace_back(row.begin(), row.end());
      }
      tiny.runner().Run(over_shared);
      const StepCounters together = tiny.runner().last_step();
      for (uint32_t s = 0; s < kSequences; ++s) {
        const std::span<const float> row = tiny.runner().logits(s);
        EXPECT_EQ(std::memcmp(row.data(), logits[s].data(), row.size_bytes()), 0) << s;
        EXPECT_TRUE(shared[s].SameBlocks(copied[s])) << s;
      }
      EXPECT_EQ(together.kv_written_bytes, alone.kv_written_bytes);
      EXPECT_EQ(together.barriers, alone.barriers);
      uint32_t full_layers = 0;
      for (const Layer& layer : tiny.config().layers) full_layers += layer.Kept()->window == 0;
      const uint64_t once = uint64_t{kChunkTokens} * full_layers * 2 *
                            AttentionOf(tiny.config()).kv_width() * sizeof(uint16_t);
      const uint64_t saved = alone.kv_read_bytes - together.kv_read_bytes;
      if (full_layers == tiny.config().layer_count()) {
        EXPECT_EQ(saved, (kSequences - 1) * once);
      } else {
        EXPECT_GT(saved, (kSequences - 1) * once);  // And shared units inside the windows.
      }
    }
  }
}

TEST(CpuModelRunner, LogitsComeWithNotesOfTheirBlocks) {
  for (const auto& [arch, workers] : {std::pair("llama", 1), {"llama", 3}, {"gemma2", 2}}) {
    TinyRunner tiny(arch, {.vocab = 3 * kLogitsBlock + 40}, workers);
    const uint32_t vocab = tiny.config().vocab_size;
    const Stream quiet(tiny.runner(), 0, RandomTokens(12, 1, vocab));
    const Stream asks(tiny.runner(), 1, RandomTokens(3, 2, vocab));
    Batch batch;
    batch.sequences = {quiet.Rows(0, 12, 11), asks.Rows(0, 3, 1)};
    batch.sequences[1].wants_log_sums = true;
    tiny.runner().Run(batch);
    for (uint32_t row = 0; row < 3; ++row) {
      const LogitsRow noted = tiny.runner().logits_row(row);
      std::vector<float> maxima(LogitsBlocks(vocab));
      std::vector<float> sums(LogitsBlocks(vocab));
      SummarizeBlocks(tiny.runner().logits(row), maxima, sums);
      EXPECT_EQ(std::vector<float>(noted.maxima.begin(), noted.maxima.end()), maxima);
      if (std::string_view(arch) == "gemma2") {
        // Notes are of the capped row: 30 is the cap.
        EXPECT_LE(maxima[0], 30.0f);
      }
      if (row == 0) sums.clear();
      EXPECT_EQ(std::vector<float>(noted.sums.begin(), noted.sums.end()), sums);
    }
  }
}

TEST(CpuModelRunner, ProfileCoversTheStepOnlyWhenWanted) {
  TinyRunner tiny("llama", {}, 2);
  const Stream stream(tiny.runner(), 0, RandomTokens(20, 1, tiny.config().vocab_size));
  Batch batch;
  batch.sequences = {stream.Rows(0, 20, 19)};
  StepProfile profile;
  tiny.runner().set_profile(&profile);
  tiny.runner().Run(batch);
  const uint64_t total = profile.total();
  EXPECT_GT(total, 0u);
  for (const StepPhase phase : {StepPhase::kQkv, StepPhase::kAttention, StepPhase::kHead}) {
    EXPECT_GT(profile.phases[static_cast<size_t>(phase)].work, 0u);
  }
  tiny.runner().set_profile(nullptr);
  tiny.runner().Run(batch);
  EXPECT_EQ(profile.total(), total);
}

}  // namespace
}  // namespace kvasir
