// The check of the kernels at the start, with a driver that leaves out one kernel after the other.
#include <gmock/gmock.h>
#include <gtest/gtest.h>

#include <map>
#include <mutex>
#include <set>
#include <string>

#include "engine/loading/loaded_model.h"
#include "gpu/device_for_test.h"
#include "model/gpu/kernel_check.h"
#include "tests/golden/random_model.h"

namespace kvasir {
namespace {

using ::testing::HasSubstr;

// The driver's functions are plain pointers, so their state is global.
struct FaultyDriver {
  static inline std::mutex mutex;
  static inline std::map<void*, std::string> names;  // Of the compiled kernels.
  static inline std::string left_out;

  static const gpu::Driver& LeavingOut(const std::string& kernel) {
    left_out = kernel;
    names.clear();
    static const gpu::Driver driver = [] {
      gpu::Driver own = gpu::DriverForTest();
      own.cuModuleGetFunction = [](void** function, void* module, const char* name) {
        const int error = gpu::DriverForTest().cuModuleGetFunction(function, module, name);
        const std::lock_guard lock(mutex);
        names[*function] = name;
        return error;
      };
      own.cuLaunchKernel = [](void* function, auto... others) {
        return names.at(function) == left_out
                   ? 0
                   : gpu::DriverForTest().cuLaunchKernel(function, others...);
      };
      // New memory must not hold the right results of an earlier check.
      own.cuMemAlloc_v2 = [](uint64_t* address, size_t size) { return Scrubbed(address, size); };
      return own;
    }();
    return driver;
  }

  static int Scrubbed(uint64_t* address, size_t size) {
    static const std::unique_ptr<gpu::Device> device = gpu::DeviceForTest();
    const int error = gpu::DriverForTest().cuMemAlloc_v2(address, size);
    const std::vector<std::byte> zeros(std::min<size_t>(size, 4 << 20));
    device->Copy(reinterpret_cast<void*>(*address), zeros.data(), zeros.size());
    device->Synchronize();
    return error;
  }
};

Status Check(const RandomModel& model, KvTypes types, const std::string& left_out) {
  const auto device = gpu::Device::Open(FaultyDriver::LeavingOut(left_out)).value();
  const GpuWeights sent = GpuWeights::Send(model.config(), model.weights(), *device).value();
  WorkerTeam team(2);
  gpu::KernelTrial trial(*device);
  return CheckGpuKernels({model.config(), model.weights(), sent, *device}, types, 512, team, trial);
}

TEST(GpuCheck, AnyWrongKernelIsNamed) {
  const RandomModel model(
      {{{Attending(2, 1, 32), Feeding(64)}},
       {{Attending(8, 1, 16, 40), {"ffn_norm.weight", Experts{.routing = {4, 2}, .width = 64}}}},
       {{{"attn_norm.weight", DeltaRule{.heads = {2, 32, 1, 16}, .taps = 4}}}}},
      {.formats = {WeightFormat::kR8}});
  for (const KvType type : {KvType::kR8, KvType::kInt4}) {
    ASSERT_EQ(Check(model, {type, type}, ""), OkStatus());
    std::set<std::string> kernels;
    for (const auto& [function, name] : FaultyDriver::names) kernels.insert(name);
    EXPECT_GE(kernels.size(), 14U);
    for (const std::string& kernel : kernels) {
      if (type == KvType::kInt4 && kernel != "quantize_keys" && !kernel.starts_with("attend"))
        continue;
      const std::string message(MessageOf(Check(model, {type, type}, kernel)));
      EXPECT_THAT(message, HasSubstr(kernel));
      EXPECT_THAT(message, HasSubstr("use --device cpu"));
      if (kernel != "activate") continue;
      EXPECT_THAT(message, HasSubstr("other bits than the CPU in the kernel activate, "));
    }
  }
}

TEST(GpuCheck, AStartCompilesOnlyItsKernelsAndRefusesAWrongOne) {
  GgufWriter writer;
  WriteTinyConfig(writer, {.vocab = 3}, "llama");
  writer.String("tokenizer.ggml.model", "llama");
  writer.Strings("tokenizer.ggml.tokens", {"<unk>", "<s>", "</s>"});
  writer.Numbers("tokenizer.ggml.scores", GgufType::kFloat32, std::vector<float>(3));
  writer.Numbers("tokenizer.ggml.token_type", GgufType::kInt32, std::vector<int32_t>{2, 3, 3});
  writer.Uint("tokenizer.ggml.unknown_token_id", 0);
  WriteTinyTensors(writer, {.vocab = 3}, "llama");
  const std::string file = writer.Finish();
  LoadedModelOptions options;
  options.gpu = gpu::DeviceKind::kGpu;
  options.device = gpu::Device::Open(FaultyDriver::LeavingOut("")).value();
  ASSERT_EQ(LoadedModel::Load(BytesOf(file), options).status(), OkStatus());
  std::set<std::string> kernels;
  for (const auto& [function, name] : FaultyDriver::names) kernels.insert(name);
  EXPECT_THAT(kernels, testing::UnorderedElementsAre(
                           "repack_F32", "embed_F32", "multiply_F32_32x4", "multiply_F32_32x16",
                           "multiply_F32_64x32", "normalize", "prepare_heads_128",
                           "attend_f16_f16_1_short", "attend_f16_f16_8_short", "collect_128",
                           "activate", "patch_input", "finish_logits", "list_best"));
  options.device = gpu::Device::Open(FaultyDriver::LeavingOut("prepare_heads_128")).value();
  EXPECT_THAT(std::string(MessageOf(LoadedModel::Load(BytesOf(file), options).status())),
              HasSubstr("in the kernel patch_input or prepare_heads_128, "));
}

}  // namespace
}  // namespace kvasir
