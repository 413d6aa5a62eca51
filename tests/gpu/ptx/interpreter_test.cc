// Each kind of fault, in a kernel of a few lines, and the same kernel without the fault.
#include "tests/gpu/ptx/interpreter.h"

#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <cstring>
#include <set>
#include <string>
#include <vector>

namespace kvasir::ptx {
namespace {

using testing::ElementsAre;
using testing::EndsWith;
using testing::IsEmpty;

// %r1 is the thread. %rd1 is its word of global memory, and %rd2 its word of shared memory.
constexpr const char* kPrologue = R"(.visible .entry test(
.param .align 8 .b8 parameters[8]
)
{
.shared .align 4 .b8 shared[256];
mov.u32 %r1, %tid.x;
mul.wide.u32 %rd3, %r1, 4;
ld.param.u64 %rd4, [parameters];
add.s64 %rd1, %rd4, %rd3;
add.s64 %rd2, shared, %rd3;
)";

struct Outcome {
  std::vector<uint32_t> memory = std::vector<uint32_t>(64);
  std::set<std::string> faults;
  Work work;
};

// Runs blocks of two warps.
Outcome RunBody(const std::string& body, uint32_t blocks = 1) {
  Interpreter interpreter(Parse(kPrologue + body + "\nret;\n}").value());
  Outcome outcome;
  uint32_t* const memory = outcome.memory.data();
  interpreter.AddMemory(memory, outcome.memory.size() * sizeof(uint32_t));
  Launch launch = {&interpreter.module().kernels.at("test"), blocks, 1, 2, std::vector<uint8_t>(8)};
  std::memcpy(launch.parameters.data(), &memory, 8);
  outcome.work = interpreter.Run(launch);
  outcome.faults = interpreter.faults();
  return outcome;
}

// Each thread reads the number that thread `%r1 ^ partner` has put into shared memory.
std::string Exchange(int partner, const std::string& barrier) {
  return fmt::format(R"(st.shared.u32 [%rd2], %r1;
                        {}
                        xor.b64 %rd5, %rd2, {};
                        ld.shared.u32 %r2, [%rd5];
                        st.global.u32 [%rd1], %r2;)",
                     barrier, 4 * partner);
}

TEST(PtxInterpreter, WarpsNeedABarrierOfTheBlock) {
  const Outcome right = RunBody(Exchange(32, "bar.sync 0;"));
  EXPECT_THAT(right.faults, IsEmpty());
  for (uint32_t i = 0; i < 64; ++i) EXPECT_EQ(right.memory[i], i ^ 32);
  for (const char* barrier : {"", "bar.warp.sync -1;"}) {
    EXPECT_THAT(RunBody(Exchange(32, barrier)).faults,
                testing::IsSupersetOf({"test, line 11: write races with another thread",
                                       "test, line 14: read races with a write"}));
  }
}

TEST(PtxInterpreter, LanesNeedABarrierOfTheWarp) {
  EXPECT_THAT(RunBody(Exchange(1, "bar.warp.sync -1;")).faults, IsEmpty());
  EXPECT_THAT(RunBody(Exchange(1, "")).faults, ElementsAre(EndsWith("read races with a write")));
}

TEST(PtxInterpreter, NoBarrierOrdersTwoBlocks) {
  const std::string body = "bar.sync 0;\n st.global.u32 [%rd1], %r1;\n bar.sync 0;";
  EXPECT_THAT(RunBody(body, 1).faults, IsEmpty());
  EXPECT_THAT(RunBody(body, 2).faults, ElementsAre(EndsWith("write races with another thread")));
}

TEST(PtxInterpreter, AtomicsAndDifferentBytesDoNotRace) {
  const Outcome counted = RunBody("atom.global.add.u32 %r2, [%rd4], 1;", 2);
  EXPECT_THAT(counted.faults, IsEmpty());
  EXPECT_EQ(counted.memory[0], 128u);
  EXPECT_THAT(
      RunBody("cvt.u64.u32 %rd5, %r1;\n add.s64 %rd5, %rd4, %rd5;\n st.global.u8 [%rd5], 1;")
          .faults,
      IsEmpty());
  EXPECT_THAT(RunBody("st.global.u8 [%rd4], 1;").faults,
              ElementsAre(EndsWith("write races with another thread")));
}

TEST(PtxInterpreter, FindsMisalignedAccesses) {
  EXPECT_THAT(RunBody("ld.global.u16 %r2, [%rd1+2];").faults, IsEmpty());
  for (const char* body : {"ld.global.u32 %r2, [%rd4+2];", "st.shared.u16 [%rd2+1], %r1;",
                           "ld.global.v2.u32 {%r2, %r3}, [%rd4+4];"}) {
    EXPECT_THAT(RunBody(body).faults, ElementsAre("test, line 11: misaligned access")) << body;
  }
}

TEST(PtxInterpreter, FindsAccessesOutOfBounds) {
  for (const char* body : {"st.global.u32 [%rd1+4], %r1;", "ld.global.u32 %r2, [%rd1+-4];",
                           "st.shared.u32 [%rd2+4], %r1;", "ld.param.u32 %r2, [parameters+8];"}) {
    EXPECT_THAT(RunBody(body).faults, ElementsAre("test, line 11: access out of bounds")) << body;
  }
}

TEST(PtxInterpreter, FindsReadsOfUnwrittenSharedMemory) {
  EXPECT_THAT(RunBody("st.shared.u16 [%rd2], %r1;\n ld.shared.u32 %r2, [%rd2];").faults,
              ElementsAre("test, line 12: read of unwritten shared memory"));
}

// Only the threads from `first` on execute `instruction`.
std::string FromThread(int first, const std::string& instruction) {
  return fmt::format("setp.lt.u32 %p1, %r1, {};\n @%p1 bra END;\n {}\n END:", first, instruction);
}

TEST(PtxInterpreter, FindsBarriersAndShufflesThatSomeThreadsMiss) {
  EXPECT_THAT(RunBody(FromThread(0, "bar.sync 0;")).faults, IsEmpty());
  EXPECT_THAT(RunBody(FromThread(32, "bar.sync 0;")).faults,
              ElementsAre("test, line 13: some warps miss the barrier"));
  EXPECT_THAT(RunBody(FromThread(5, "shfl.sync.idx.b32 %r2, %r1, 0, 31, -1;")).faults,
              ElementsAre("test, line 13: some lanes miss the instruction"));
}

TEST(PtxInterpreter, KnowsTheInstructionsThatOnlyClang18Writes) {
  const auto result = [](const std::string& instruction) {
    return RunBody(instruction + "\n st.global.u32 [%rd1], %r2;").memory[0];
  };
  EXPECT_EQ(result("abs.f32 %r2, 0fBF800000;"), 0x3F800000u);
  EXPECT_EQ(result("bfe.s32 %r2, 16, 4, 1;"), 0xFFFFFFFFu);
  EXPECT_EQ(result("bfe.s32 %r2, 88, 3, 3;"), 3u);
  EXPECT_EQ(result("bfe.s32 %r2, -2147483648, 30, 8;"), 0xFFFFFFFEu);
  EXPECT_EQ(result("bfe.s32 %r2, -1, 4, 0;"), 0u);
  EXPECT_EQ(result("{ .reg .b16 tmp; mov.b32 {tmp, %rs1}, 458753; }\n cvt.u32.u16 %r2, %rs1;"), 7u);
}

TEST(PtxInterpreter, RefusesOtherMovesOfHalves) {
  for (const std::string move : {"mov.b32 %r2, {%rs1, %rs2};", "mov.b64 {%r2, %r3}, %rd1;"}) {
    EXPECT_EQ(MessageOf(Parse(kPrologue + move).status()), "line 11: unknown form of mov");
  }
}

TEST(PtxInterpreter, CountsInstructionsAndSectors) {
  const Outcome outcome = RunBody(FromThread(40, "ld.global.u32 %r2, [%rd4];"), 3);
  // A warp has five instructions of the prologue, the comparison, the branch and the return.
  EXPECT_EQ(outcome.work.instructions, 3u * (8 + 9));
  EXPECT_EQ(outcome.work.longest_path, 9u);
  EXPECT_THAT(outcome.work.loaded_bytes, ElementsAre(testing::Pair(testing::_, 3 * 32)));
}

TEST(PtxInterpreter, RefusesArithmeticWhoseBitsAreNotDefined) {
  for (const std::string name : {"add.f32", "div.approx.f32", "mul.rn.ftz.f32"}) {
    EXPECT_EQ(MessageOf(Parse(kPrologue + name + " %f1, %f2, %f3;").status()),
              "line 11: unknown instruction '" + name + "'");
  }
}

}  // namespace
}  // namespace kvasir::ptx
