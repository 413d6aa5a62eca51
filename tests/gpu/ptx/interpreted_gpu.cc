#include "tests/gpu/ptx/interpreted_gpu.h"

#include <cstdio>
#include <cstring>
#include <utility>

#include "base/check.h"

namespace kvasir::ptx {
namespace {

// Errors of the driver.
constexpr int kInvalidValue = 1;
constexpr int kInvalidPtx = 218;
constexpr int kNotFound = 500;

InterpretedGpu* the_gpu = nullptr;

void WriteErrorLog(const std::string& text, unsigned count, const int* options, void** values) {
  char* log = nullptr;
  size_t size = 0;
  for (unsigned i = 0; i < count; ++i) {
    if (options[i] == gpu::kErrorLog) log = static_cast<char*>(values[i]);
    if (options[i] == gpu::kErrorLogBytes) size = reinterpret_cast<size_t>(values[i]);
  }
  if (log != nullptr) std::snprintf(log, size, "%s", text.c_str());
}

}  // namespace

InterpretedGpu::InterpretedGpu(int multiprocessors, std::function<void(std::string&)> edit)
    : multiprocessors_(multiprocessors), edit_(std::move(edit)), driver_(gpu::SimulatedDriver()) {
  KV_CHECK(the_gpu == nullptr);
  the_gpu = this;
  driver_.cuDeviceGetAttribute = [](int* value, int attribute, int device) {
    if (attribute != gpu::kMultiprocessorCount) {
      return gpu::SimulatedDriver().cuDeviceGetAttribute(value, attribute, device);
    }
    *value = the_gpu->multiprocessors_;
    return 0;
  };
  driver_.cuModuleLoadDataEx = LoadModule;
  driver_.cuModuleGetFunction = [](void** function, void* /*module*/, const char* name) {
    const auto found = the_gpu->module().kernels.find(name);
    if (found == the_gpu->module().kernels.end()) return kNotFound;
    *function = const_cast<Kernel*>(&found->second);
    return 0;
  };
  driver_.cuLaunchKernel = LaunchKernel;
  driver_.cuMemHostAlloc = Allocate;
  driver_.cuMemFreeHost = Free;
  driver_.cuMemAlloc_v2 = [](uint64_t* address, size_t size) {
    void* bytes = nullptr;
    const int error = Allocate(&bytes, size, 0);
    *address = reinterpret_cast<uint64_t>(bytes);
    return error;
  };
  driver_.cuMemFree_v2 = [](uint64_t address) { return Free(reinterpret_cast<void*>(address)); };
}

InterpretedGpu::~InterpretedGpu() { the_gpu = nullptr; }

int InterpretedGpu::LoadModule(void** /*module*/, const void* ptx, unsigned option_count,
                               int* options, void** values) {
  if (the_gpu->interpreter_.has_value()) return 0;  // For an earlier device.
  std::string text = static_cast<const char*>(ptx);
  if (the_gpu->edit_ != nullptr) the_gpu->edit_(text);
  StatusOr<Module> module = Parse(text);
  if (!module.ok()) {
    WriteErrorLog(std::string(MessageOf(module.status())), option_count, options, values);
    return kInvalidPtx;
  }
  the_gpu->interpreter_.emplace(*std::move(module));
  return 0;
}

int InterpretedGpu::LaunchKernel(void* function, unsigned grid_x, unsigned grid_y,
                                 unsigned /*grid_z*/, unsigned block_x, unsigned /*block_y*/,
                                 unsigned /*block_z*/, unsigned /*shared_bytes*/, void* stream,
                                 void** params, void** /*extra*/) {
  if (!gpu::IsValidGrid(grid_x, grid_y)) return kInvalidValue;
  const auto* const kernel = static_cast<const Kernel*>(function);
  const auto* const bytes = static_cast<const uint8_t*>(params[0]);
  const Launch launch = {
      kernel, grid_x, grid_y, block_x / kLanes, {bytes, bytes + kernel->parameter_bytes}};
  return gpu::QueueOnSimulatedStream(stream, [launch] {
    the_gpu->finished_.push_back({launch, the_gpu->interpreter_->Run(launch)});
  });
}

// Memory begins as NaNs, so that a kernel that reads what was never written gives a wrong answer.
int InterpretedGpu::Allocate(void** address, size_t size, unsigned flags) {
  const int error = gpu::SimulatedDriver().cuMemHostAlloc(address, size, flags);
  if (error == 0) the_gpu->interpreter_->AddMemory(std::memset(*address, 0xFF, size), size);
  return error;
}

int InterpretedGpu::Free(void* address) {
  the_gpu->interpreter_->RemoveMemory(address);
  return gpu::SimulatedDriver().cuMemFreeHost(address);
}

}  // namespace kvasir::ptx
