// The AVX-VNNI kernels on every processor with AVX2. Where vpdpbusd is an illegal instruction, a
// signal handler computes it. Everything else runs as it does on a processor that has it.
#if defined(__x86_64__)

#include <gtest/gtest.h>
#include <ucontext.h>

#include <algorithm>
#include <array>
#include <csignal>
#include <cstdlib>
#include <cstring>
#include <vector>

#include "base/huge_buffer.h"
#include "base/rng.h"
#include "kernels/attention/r8_rounding.h"
#include "kernels/attention/stored_kv.h"
#include "kernels/matmul/layout.h"
#include "kernels/matmul/matmul.h"
#include "kernels/peak/table.h"
#include "kernels/rotated/layout.h"
#include "kernels/simd/isa.h"
#include "kernels/weights/random_file_for_test.h"

namespace kvasir {
namespace {

// Half `half` of register ymm`index`, in the area that XSAVE wrote for a signal handler. Halves that
// are all zero may not have been written.
uint8_t* SavedHalf(uint8_t* area, size_t half, size_t index) {
  constexpr std::array<size_t, 2> kOffsets = {160, 576};
  uint8_t& written = area[512];
  const auto bit = static_cast<uint8_t>(2 << half);
  if ((written & bit) == 0) std::memset(area + kOffsets[half], 0, 256);
  written |= bit;
  return area + kOffsets[half] + 16 * index;
}

// VEX.256.66.0F38.W0 50 /r with three registers: each int32 of the first gains the products of four
// unsigned bytes of the second and four signed bytes of the third.
void EmulateDotProduct(int /*signal*/, siginfo_t* info, void* context) {
  const auto* const code = static_cast<const uint8_t*>(info->si_addr);
  if (code[0] != 0xC4 || (code[1] & 0x1F) != 2 || (code[2] & 0x87) != 5 || code[3] != 0x50 ||
      code[4] < 0xC0) {
    std::abort();
  }
  mcontext_t& machine = static_cast<ucontext_t*>(context)->uc_mcontext;
  auto* const area = reinterpret_cast<uint8_t*>(machine.fpregs);
  for (size_t half = 0; half < 2; ++half) {
    uint8_t* const to = SavedHalf(area, half, (code[4] >> 3 & 7U) | (~code[1] >> 4 & 8));
    const uint8_t* const a = SavedHalf(area, half, ~code[2] >> 3 & 15);
    const uint8_t* const b = SavedHalf(area, half, (code[4] & 7U) | (~code[1] >> 2 & 8));
    std::array<int32_t, 4> sums = {};
    std::memcpy(sums.data(), to, 16);
    for (size_t i = 0; i < 16; ++i) sums[i / 4] += a[i] * static_cast<int8_t>(b[i]);
    std::memcpy(to, sums.data(), 16);
  }
  machine.gregs[REG_RIP] += 5;
}

class AvxVnniTest : public testing::Test {
 protected:
  void SetUp() override {
    struct sigaction action = {};
    action.sa_sigaction = EmulateDotProduct;
    action.sa_flags = SA_SIGINFO;
    ASSERT_EQ(sigaction(SIGILL, &action, &before_), 0);
    if (std::ranges::count(SupportedIsas(), Isa::kAvx2) == 0) GTEST_SKIP() << "needs AVX2";
    if (rotated::kAvxVnniKernels.mat_mul == nullptr)
      GTEST_SKIP() << "./dev test deep builds these kernels";
    SetActiveIsa(Isa::kScalar);
  }
  void TearDown() override {
    sigaction(SIGILL, &before_, nullptr);
    SetActiveIsa(isa_);
  }

 private:
  struct sigaction before_ = {};
  Isa isa_ = ActiveIsa();
};

// MatMulPanels with the table of AVX-VNNI, which SetActiveIsa may refuse. Its tiles are those of the
// portable code.
std::vector<float> ProductWithVnni(const PackedMatrix& w, const Activations& x) {
  std::vector<float> out(size_t{x.rows} * w.rows);
  const matmul::TileSplit split = matmul::SplitRows(x.rows, matmul::kFewRowsTile);
  const matmul::MatMulArgs args = {.weights = reinterpret_cast<const unsigned char*>(w.bytes),
                                   .panel_bytes = PackedPanelBytes(w.format, w.cols),
                                   .out_rows = w.rows,
                                   .panel_begin = 0,
                                   .panel_end = w.panel_count(),
                                   .cols = w.cols,
                                   .rows = x.rows,
                                   .split = split,
                                   .tile_begin = 0,
                                   .tile_end = split.count,
                                   .quantized = reinterpret_cast<const unsigned char*>(x.quantized),
                                   .values = x.values,
                                   .add = false,
                                   .out = out.data(),
                                   .out_stride = w.rows};
  if (w.format == WeightFormat::kR8) {
    const rotated::Input input = {x.rows, x.cols, reinterpret_cast<rotated::Record*>(x.rotated)};
    rotated::kAvxVnniKernels.mat_mul({args.weights, args.panel_bytes, w.rows, 0, args.panel_end,
                                      input, 0, x.rows, false, args.out, w.rows});
  } else {
    matmul::kAvxVnniKernels.mat_mul(w.format, args);
  }
  return out;
}

void ExpectThePortableBits(WeightFormat format, uint32_t rows, uint32_t cols, Rng& rng,
                           uint32_t out_rows = 15) {
  PackedMatrix w = {format, out_rows, cols, nullptr};
  const HugeBuffer packed = *HugeBuffer::Allocate(PackedBytes(w) + ActivationBytes(rows, cols));
  PackPanels(format, RandomFile(format, w.rows, cols, Scales::kOrdinary, rng), w.rows, cols, 0,
             w.panel_count(), {packed.data(), PackedBytes(w)});
  w.bytes = packed.data();
  std::vector<float> values(size_t{rows} * cols);
  for (float& value : values) value = rng.Normal();
  const Activations x =
      Activations{rows, cols, values.data(), packed.data() + PackedBytes(w)}.OnlyFor(w);
  for (uint32_t r = 0; r < rows; ++r) QuantizeRow({&values[size_t{r} * cols], cols}, r, x);
  std::vector<float> expected(size_t{rows} * w.rows);
  MatMulPanels(w, x, 0, w.panel_count(), Store::kAssign, expected.data(), w.rows);
  EXPECT_EQ(ProductWithVnni(w, x), expected)
      << TraitsOf(format).name << ", " << rows << " x " << cols;
}

TEST_F(AvxVnniTest, EveryFormatAndTileGivesTheBitsOfThePortableCode) {
  Rng rng(1);
  for (int i = 0; i < kWeightFormatCount; ++i) {
    const auto format = static_cast<WeightFormat>(i);
    const uint32_t cols = WholeBlocks(format, 96);  // An odd last block.
    for (const uint32_t rows : {1U, 2U, 3U, 4U, 5U, 6U, 7U, 13U}) {
      ExpectThePortableBits(format, rows, cols, rng);
    }
    ExpectThePortableBits(format, 1, 768, rng);
  }
  ExpectThePortableBits(WeightFormat::kQ4_K, 9, 1280, rng);  // Two chunks.
  ExpectThePortableBits(WeightFormat::kQ6_K, 2, 256, rng,
                        102);  // Four streams, then two, then one.
  for (const uint32_t rows : {1U, 2U, 3U})
    ExpectThePortableBits(WeightFormat::kR8, rows, 448, rng, 102);
  ExpectThePortableBits(WeightFormat::kR8, 59, 192, rng);  // Many tiles.
}

TEST_F(AvxVnniTest, EveryRowCountGivesTheBitsOfThePortableCode) {
  Rng rng(2);
  for (uint32_t rows = 1; rows <= 64; ++rows)
    ExpectThePortableBits(WeightFormat::kQ4_0, rows, 96, rng);
}

// Each product is 3 * 5, and the result is one of 8 lanes.
TEST_F(AvxVnniTest, R8AttentionGivesTheBitsOfThePortableCode) {
  constexpr size_t kDim = 48, kRows = 19;
  Rng rng(3);
  const auto head = [&] {
    std::vector<float> x(kDim);
    for (float& value : x) value = rng.Normal();
    return x;
  };
  std::vector<R8Query> queries(kRows);
  R8Job job = {.head_dim = kDim, .scale = 0.3f, .queries = queries.data()};
  std::vector units(10, std::vector<std::byte>(KUnitBytes(KvType::kR8, kDim)));
  for (uint32_t t = 0; t < 80; ++t) {
    WriteR8Key(head(), units[t / 16].data(), t % 16);
    WriteR8Value(head(), units[5 + t / 16].data(), t % 16);
    job.k[t / 16] = reinterpret_cast<const uint8_t*>(units[t / 16].data());
    job.v[t / 16] = reinterpret_cast<const uint8_t*>(units[5 + t / 16].data());
  }
  const auto results = [&](R8Kernel kernel) {
    std::vector<float> state(kRows * (kDim + 2));
    job.o = state.data();
    job.max = job.o + kRows * kDim;
    job.sum = job.max + kRows;
    kernel(job);
    return state;
  };
  for (R8Query& query : queries) {
    RoundR8Query(head(), query);
    job.seen[job.rows] = {2 * job.rows, 60 + job.rows};
    ++job.rows;
    EXPECT_EQ(results(kR8AttentionAvxVnni), results(kR8AttentionScalar)) << job.rows << " rows";
  }
}

TEST_F(AvxVnniTest, ThePeakLoopMultipliesAsOftenAsItSays) {
  const PeakLoop& loop = kPeakAvxVnni.int8[0];
  EXPECT_EQ(loop.run(7), static_cast<uint64_t>(7 * loop.macs / 8 * 15));
}

}  // namespace
}  // namespace kvasir

#endif
