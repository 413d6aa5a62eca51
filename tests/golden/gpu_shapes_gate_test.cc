// The GPU gives the CPU's bits for all formats of weights, types of KV and shapes of attention, also
// with the shared memory of a small card. The GPU is simulated (gpu/device_for_test.h).
#include <gtest/gtest.h>

#include <limits>
#include <string>
#include <vector>

#include "tests/golden/both_runners.h"
#include "tests/golden/random_model.h"

namespace kvasir::gpu_gate {
namespace {

constexpr KvTypes kR8Kv = {KvType::kR8, KvType::kR8};
constexpr KvTypes kInt8Kv = {KvType::kInt8, KvType::kInt8};
constexpr KvTypes kInt4Kv = {KvType::kInt4, KvType::kInt4};

std::string NameOf(KvTypes types) {
  return fmt::format("{} {}", KvTypeName(types.k), KvTypeName(types.v));
}

Part Capped(Part part) {
  std::get<Attention>(part.operation).cap = 1.5;
  return part;
}

// Rows of a prompt and single rows, on both sides of the border of a chunk, and behind the CPU's KV.
void CheckAttention(const Part& attention, KvTypes types, std::unique_ptr<gpu::Device> device,
                    const RandomModelOptions& options = {.context = 600}) {
  RandomModel model({{{attention}}}, options);
  const std::vector<TokenId> tokens = model.RandomTokens(600);
  BothRunners runners(model.config(), model.weights(),
                      {.tokens = 600, .types = types, .logits_rows = 64}, std::move(device));
  runners.ComputeOnCpu(0, std::span(tokens).first(480));
  uint32_t done[2] = {480, 0};
  for (const auto& sizes : {std::array{5U, 21U}, {38U, 1U}, {1U, 3U}}) {
    Batch batch;
    for (const uint32_t s : {0U, 1U}) {
      batch.sequences.push_back(
          {std::span(tokens).subspan(done[s], sizes[s]), done[s], 0, runners.kv(s).view(done[s])});
      done[s] += sizes[s];
    }
    if (done[0] == 485)
      batch.sequences[0].kv.newest_keys_complete = false;  // The CPU has stored them.
    runners.RunAndCompare(batch, fmt::format("up to position {}", done[0]));
  }
  if (!options.edit) runners.CompareKv("at the end");  // NaNs may differ.
}

TEST(GpuShapes, EveryHeadSize) {
  for (const uint32_t dim :
       {16U, 32U, 48U, 64U, 80U, 96U, 112U, 128U, 160U, 192U, 240U, 256U, 384U, 512U}) {
    for (const KvTypes types : {KvTypes{}, kR8Kv}) {
      SCOPED_TRACE(fmt::format("{} channels, {}", dim, NameOf(types)));
      CheckAttention(Attending(2, 1, dim), types, gpu::DeviceForTest());
    }
  }
}

TEST(GpuShapes, AnyNumberOfHeadsMayShareKv) {
  for (const auto& [heads, kv_heads] :
       {std::pair(3U, 3U), {6U, 2U}, {7U, 1U}, {20U, 1U}, {64U, 1U}}) {
    for (const KvTypes types : {KvTypes{}, kR8Kv, kInt8Kv}) {
      SCOPED_TRACE(fmt::format("{} heads, {} of KV, {}", heads, kv_heads, NameOf(types)));
      CheckAttention(Attending(heads, kv_heads, heads > 7 ? 16 : 32), types, gpu::DeviceForTest());
    }
  }
}

TEST(GpuShapes, WindowsAndCaps) {
  for (const Part& part : {Attending(2, 1, 64, 1), Attending(2, 1, 64, 23),
                           Capped(Attending(2, 1, 64)), Capped(Attending(4, 1, 32, 260))}) {
    for (const KvTypes types : {KvTypes{}, kR8Kv, kInt4Kv}) {
      SCOPED_TRACE(
          fmt::format("window {}, {}", std::get<Attention>(part.operation).window, NameOf(types)));
      CheckAttention(part, types, gpu::DeviceForTest());
    }
  }
}

TEST(GpuShapes, AttentionFitsASmallCard) {
  for (const Part& part : {Attending(4, 1, 128), Attending(8, 1, 256)}) {
    for (const KvTypes types : {KvTypes{}, kR8Kv, kInt8Kv, kInt4Kv}) {
      SCOPED_TRACE(fmt::format("{} channels, {}", std::get<Attention>(part.operation).head_dim,
                               NameOf(types)));
      CheckAttention(part, types, gpu::SmallDeviceForTest());
    }
  }
}

// Rows that see such a value get NaN on both devices, and the others keep their bits.
TEST(GpuShapes, ValuesThatAreZeroHugeOrNoNumbers) {
  constexpr float kInfinity = std::numeric_limits<float>::infinity();
  for (const char* const tensor :
       {"attn_q.weight", "attn_k.weight", "attn_v.weight", "token_embd.weight"}) {
    for (const float factor : {0.0F, 1e-30F, 3e5F, 1e35F, kInfinity}) {
      RandomModelOptions options = {.context = 600, .vocab = 300};
      options.edit = [&](std::string_view name, std::vector<float>& values) {
        if (!name.ends_with(tensor)) return;
        for (size_t i = 0; i < (name == kEmbeddingTensor ? 64 : values.size() / 2); ++i)
          values[i] *= factor;
      };
      for (const KvTypes types : {KvTypes{}, kR8Kv}) {
        SCOPED_TRACE(fmt::format("{} times {}, {}", tensor, factor, NameOf(types)));
        CheckAttention(Attending(2, 1, 32, 40), types, gpu::DeviceForTest(), options);
      }
    }
  }
}

// Their widths end with spans of 64, 128 and 192 columns.
TEST(GpuShapes, R8WithShortSpans) {
  for (const uint32_t width : {64U, 384U, 448U}) {
    SCOPED_TRACE(width);
    const RandomModel model({{{Attending(width / 64, 1, 64), Feeding(width + 64)}},
                             {{Attending(4, 2, 80), Feeding(width)}}},
                            {.d_model = width, .formats = {WeightFormat::kR8}});
    ExpectSameBits(model.config(), model.weights(), 42, kR8Kv);
  }
}

// Neighbours differ, so that rows are needed in several forms, and stacks fall apart.
TEST(GpuShapes, EveryFormatOfWeightsOnBothCards) {
  std::vector<WeightFormat> all;
  for (int i = 0; i < kWeightFormatCount; ++i) {
    if (kWeightFormats[i].gguf_type != kNoGgufType) all.push_back(static_cast<WeightFormat>(i));
  }
  Part attention = Attending(4, 1, 64);
  std::get<Attention>(attention.operation).qk_norm = true;
  constexpr size_t kMatrices = 8;
  for (size_t first = 0; first < all.size(); first += kMatrices - 1) {
    RandomModelOptions options = {.d_model = 256, .formats = {}};
    for (size_t i = 0; i < kMatrices; ++i) options.formats.push_back(all[(first + i) % all.size()]);
    SCOPED_TRACE(TraitsOf(all[first]).name);
    const RandomModel model({{{Feeding(256), attention}}}, options);
    ExpectSameBits(model.config(), model.weights(), 41, {});
    ExpectSameBits(model.config(), model.weights(), 41, kR8Kv, gpu::SmallDeviceForTest());
  }
}

TEST(GpuShapes, StreamsReadTheirCommonPrefixOnce) {
  constexpr uint32_t kStreams = 9, kPrefix = 2 * kChunkTokens + 32, kTokens = kPrefix + 16;
  for (const KvTypes types : {KvTypes{}, kR8Kv}) {
    RandomModel model({{{Attending(2, 1, 64)}}}, {.context = kTokens});
    const std::vector<TokenId> tokens = model.RandomTokens(kTokens);
    BothRunners runners(
        model.config(), model.weights(),
        {.tokens = kTokens, .types = types, .logits_rows = kStreams, .sequences = kStreams});
    runners.ComputeOnCpu(0, std::span(tokens).first(kPrefix));
    std::vector<std::vector<BlockId>> tables;
    tables.reserve(kStreams);
    Batch batch;
    for (uint32_t s = 0; s < kStreams; ++s) {
      tables.emplace_back(runners.kv(0).blocks().begin(), runners.kv(0).blocks().end());
      tables[s].back() = runners.kv(s).blocks().back();
      batch.sequences.push_back(
          {std::span(tokens).subspan(s, 1), kPrefix, 0, runners.kv(s).view(kPrefix)});
      batch.sequences[s].kv.blocks[0] = tables[s];
    }
    runners.RunAndCompare(batch, NameOf(types));
    const uint64_t units = 2 * kChunkTokens / kUnitTokens + kStreams * 3;
    EXPECT_EQ(runners.totals().kv_read_bytes,
              units * KvLayoutFor(model.config(), 16, types).block_bytes(0));
  }
}

}  // namespace
}  // namespace kvasir::gpu_gate
