// How much work the kernels do, and how evenly they share it.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <algorithm>
#include <cstring>
#include <string>
#include <vector>

#include "gpu/products_for_test.h"
#include "tests/golden/both_runners.h"
#include "tests/gpu/ptx/interpreted_gpu.h"

namespace kvasir::ptx {
namespace {

// Four panels of 16 outputs, with 4,096 inputs.
Work WorkOfProduct(WeightFormat format, uint32_t rows) {
  InterpretedGpu gpu(/*multiprocessors=*/132);
  Rng rng(1);
  gpu::CompareProducts(*gpu.Open().value(), format, 32, 4096, rows, rng);
  const Work work = gpu.finished().back().work;
  fmt::print("{}, {} rows: {} instructions a panel, longest path {}\n", TraitsOf(format).name, rows,
             work.instructions / 4, work.longest_path);
  return work;
}

TEST(PtxWork, FloatWeightsAreMultipliedOnceForEachRow) {
  const uint64_t quantized = WorkOfProduct(WeightFormat::kQ8_0, 1).instructions;
  for (const WeightFormat format : {WeightFormat::kBF16, WeightFormat::kF16, WeightFormat::kF32}) {
    EXPECT_LT(WorkOfProduct(format, 1).instructions, 3 * quantized);
  }
  EXPECT_LT(WorkOfProduct(WeightFormat::kBF16, 32).instructions, 32 * quantized);
}

TEST(PtxWork, NoWarpHasMostOfTheWorkOfAProduct) {
  for (const WeightFormat format : {WeightFormat::kQ4_K, WeightFormat::kQ6_K, WeightFormat::kQ2_K,
                                    WeightFormat::kQ4_0, WeightFormat::kQ8_0}) {
    const Work work = WorkOfProduct(format, 1);
    EXPECT_LT(work.longest_path, work.instructions / 4 / 4);  // A quarter of a block's.
  }
}

struct Rows {
  uint32_t start;
  uint32_t count;
};
struct AttentionWork {
  uint64_t longest_path;
  uint64_t kv_bytes;
};

// One KV head of Llama 3.1 8B has four query heads, and 16 of the 132 multiprocessors of an H100.
AttentionWork WorkOfAttention(uint32_t head_dim, KvTypes types,
                              const std::vector<Rows>& sequences) {
  const uint32_t context = sequences[0].start + sequences[0].count;
  const GoldenModel& model =
      gpu_gate::LoadShape(fmt::format("work_{}_{}", head_dim, context), {.layers = 1,
                                                                         .d_model = 32,
                                                                         .d_ffn = 32,
                                                                         .kv_heads = 1,
                                                                         .head_dim = head_dim,
                                                                         .context = context});
  InterpretedGpu gpu(/*multiprocessors=*/16);
  gpu_gate::BothRunners runners(model, context, types, gpu.Open().value());
  if (sequences[0].start > 0) runners.FillKv();
  const std::vector<TokenId> tokens(64, TokenId{3});
  Batch batch;
  for (const Rows& rows : sequences) {
    batch.sequences.push_back({std::span(tokens).first(rows.count), rows.start, rows.count - 1,
                               runners.kv(batch.sequences.size()).view(rows.start)});
  }
  runners.RunAndCompare(batch, "step");
  EXPECT_THAT(gpu.faults(), testing::IsEmpty());
  const auto attend =
      std::find_if(gpu.finished().begin(), gpu.finished().end(),
                   [](const auto& each) { return each.launch.kernel->name.starts_with("attend"); });
  gpu::AttendParams params;
  std::memcpy(&params, attend->launch.parameters.data(), sizeof(params));
  const uint64_t kv_bytes =
      attend->work.loaded_bytes.at(reinterpret_cast<uint64_t>(params.kv.blocks));
  fmt::print("attention up to {}: {} instructions, longest path {}, {} bytes of KV\n", context,
             attend->work.instructions, attend->work.longest_path, kv_bytes);
  EXPECT_EQ(runners.totals().kv_read_bytes, kv_bytes);
  return {attend->work.longest_path, kv_bytes};
}

TEST(PtxWork, LongContextsAreSharedEvenly) {
  const uint64_t chunk = WorkOfAttention(32, {}, {{255, 1}}).longest_path;
  // 256 chunks for 64 blocks are four each. Joining them costs a little.
  EXPECT_LT(WorkOfAttention(32, {}, {{32767, 1}, {32767, 1}}).longest_path, 5 * chunk);
  // 128 chunks, beside a prompt whose 63 rows have one each.
  EXPECT_LT(WorkOfAttention(32, {}, {{32767, 1}, {0, 63}}).longest_path, 4 * chunk);
}

TEST(PtxWork, APromptReadsKvOnceForATileOfRows) {
  // 16 tiles of four rows. They see 61 to 64 units of 16 tokens, with 512 bytes a token.
  EXPECT_EQ(WorkOfAttention(128, {}, {{960, 64}}).kv_bytes, 4 * (61 + 62 + 63 + 64) * 16 * 512);
  // The tiles see one to four units, with 264 bytes a token.
  EXPECT_EQ(WorkOfAttention(128, {KvType::kInt8, KvType::kInt8}, {{0, 64}}).kv_bytes,
            4 * (1 + 2 + 3 + 4) * 16 * 264);
}

}  // namespace
}  // namespace kvasir::ptx
