// The PTX that is embedded in the program, executed: it gives the CPU's bits and has no fault.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <functional>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "gpu/products_for_test.h"
#include "tests/golden/both_runners.h"
#include "tests/gpu/ptx/interpreted_gpu.h"

namespace kvasir::ptx {
namespace {

using gpu_gate::ExpectSameBits;
using gpu_gate::LoadShape;

// The kernels of `kvasir bench` have no result. They must only keep within their memory.
void RunMeasuringKernels(gpu::Device& device) {
  const gpu::Device::Memory data = gpu::OnDevice(device, std::vector<std::byte>(20 * 1024));
  const gpu::Device::Memory out = *device.Allocate(32 * sizeof(int32_t));
  const gpu::MeasureParams params = {reinterpret_cast<const char*>(data.data()),
                                     reinterpret_cast<int32_t*>(out.data()), data.size(), 3, 2};
  device.Launch(gpu::KernelId::measure_reads, params.blocks, 1, params);
  device.Launch(gpu::KernelId::measure_products, params.blocks, 1, params);
  device.Synchronize();
}

TEST(PtxKernels, EveryKernelGivesTheCpusBitsWithoutAFault) {
  InterpretedGpu gpu(/*multiprocessors=*/4);
  gpu::CompareAllProducts(*gpu.Open().value());
  // Two chunks of KV, and heads that end inside a group of 64 channels.
  const GoldenModel& model = LoadShape("two_chunks", {.layers = 1,
                                                      .d_model = 32,
                                                      .d_ffn = 32,
                                                      .heads = 2,
                                                      .kv_heads = 1,
                                                      .head_dim = 80,
                                                      .context = 512});
  for (const KvType k : kMixableKvTypes) {
    for (const KvType v : kMixableKvTypes) {
      SCOPED_TRACE(testing::Message() << "KV types " << int(k) << " and " << int(v));
      ExpectSameBits(model, 280, {k, v}, gpu.Open().value());
    }
  }
  RunMeasuringKernels(*gpu.Open().value());
  EXPECT_THAT(gpu.faults(), testing::IsEmpty());

  std::set<std::string> never_run;
  for (const auto& [name, kernel] : gpu.module().kernels) never_run.insert(name);
  EXPECT_EQ(never_run.size(), static_cast<size_t>(gpu::KernelId::kCount));
  for (const auto& finished : gpu.finished()) never_run.erase(finished.launch.kernel->name);
  EXPECT_THAT(never_run, testing::IsEmpty());
}

TEST(PtxKernels, EveryArchitectureGivesTheCpusBitsWithoutAFault) {
  InterpretedGpu gpu(/*multiprocessors=*/132);
  for (const TinyVariant& variant : LoadTinyVariants()) {
    if (variant.name.find("27b") != std::string::npos) continue;  // 62 layers take long.
    SCOPED_TRACE(variant.name);
    ExpectSameBits(gpu_gate::Load(variant), 12, {}, gpu.Open().value());
  }
  EXPECT_THAT(gpu.faults(), testing::IsEmpty());
}

// The widest heads, more of them for one KV head than a block takes, and a row of logits that is sent whole.
TEST(PtxKernels, TheLargestShapesGiveTheCpusBitsWithoutAFault) {
  InterpretedGpu gpu(/*multiprocessors=*/132);
  const GoldenModel& wide = LoadShape(
      "wide_heads",
      {.layers = 1, .d_model = 32, .d_ffn = 32, .heads = 19, .kv_heads = 1, .head_dim = 256});
  for (const KvType type : kMixableKvTypes)
    ExpectSameBits(wide, 18, {type, type}, gpu.Open().value());
  ExpectSameBits(LoadShape("many_logits", {.layers = 1, .vocab = kLogitsBlock + 1}), 128, {},
                 gpu.Open().value());
  EXPECT_THAT(gpu.faults(), testing::IsEmpty());
}

TEST(PtxKernels, AStepOfSmolLm2GivesTheCpusBitsWithoutAFault) {
  const std::optional<std::string> path = GoldenModelPath(kSmolLm2);
  if (!path.has_value()) return;
  InterpretedGpu gpu(/*multiprocessors=*/132);
  gpu_gate::BothRunners runners(LoadGoldenModel(*path), 16, {}, gpu.Open().value());
  const TokenId token{3};
  Batch batch;
  batch.sequences.push_back({{&token, 1}, 0, 0, runners.kv(0).view(0)});
  runners.RunAndCompare(batch, "step");
  runners.CompareKv("after the step");
  EXPECT_THAT(gpu.faults(), testing::IsEmpty());
}

// Replaces the text `from`, wherever it stands in the kernel `name`.
auto Replacing(const std::string& name, const std::string& from, const std::string& to) {
  return [=](std::string& ptx) {
    size_t at = ptx.find(".entry " + name + "(");
    while ((at = ptx.find(from, at)) < ptx.find("\n}\n", ptx.find(".entry " + name + "("))) {
      ptx.replace(at, from.size(), to);
      at += to.size();
    }
  };
}

// The faults of a step of a small model. Its logits are not compared.
std::set<std::string> FaultsAfter(const std::function<void(std::string&)>& edit) {
  InterpretedGpu gpu(/*multiprocessors=*/4, edit);
  gpu_gate::BothRunners runners(LoadShape("small", {.layers = 1}), 16, {}, gpu.Open().value());
  const std::vector<TokenId> tokens(5, TokenId{3});
  Batch batch;
  batch.sequences.push_back({tokens, 0, 4, runners.kv(0).view(0)});
  runners.RunOnGpu(batch);
  return gpu.faults();
}

TEST(PtxKernels, AFaultThatIsPutIntoAKernelIsFound) {
  struct Case {
    const char *kernel, *from, *to, *fault;
  };
  for (const Case& each : std::initializer_list<Case>{
           {"attend_f16_f16", "bar.sync", "// ", "races"},
           {"few_rows_F32", "bar.sync", "// ", "races"},
           {"prepare_heads", "bar.warp.sync", "// ", "races"},
           {"normalize", "%ctaid.x", "0", "races"},
           {"attend_f16_f16", "ld.global.u16", "ld.global.u32", "misaligned access"},
           {"activate", "st.global.u8", "st.shared.u8", "access out of bounds"},
           {"join_chunks", "st.shared", "// ", "read of unwritten shared memory"}}) {
    EXPECT_THAT(FaultsAfter(Replacing(each.kernel, each.from, each.to)),
                testing::Contains(testing::AllOf(testing::StartsWith(each.kernel),
                                                 testing::HasSubstr(each.fault))))
        << each.from;
  }
  EXPECT_THAT(FaultsAfter(nullptr), testing::IsEmpty());
}

TEST(PtxKernels, AFailedCompilationShowsTheDriversLog) {
  InterpretedGpu gpu(/*multiprocessors=*/4, Replacing("activate", "fma.rn", "fma.sideways"));
  const std::string message(MessageOf(gpu.Open().status()));
  EXPECT_THAT(message, testing::HasSubstr("does not accept Kvasir's kernels"));
  EXPECT_THAT(message,
              testing::ContainsRegex("line [0-9]+: unknown instruction 'fma.sideways.f32'"));
}

}  // namespace
}  // namespace kvasir::ptx
