#include "gpu/device.h"

#include <algorithm>
#include <atomic>
#include <cstdlib>
#include <thread>
#include <vector>

#include "base/check.h"
#include "base/standard_streams.h"
#include "gpu/driver.h"
#include "gpu/ptx.h"

namespace kvasir::gpu {
namespace {

Status Unavailable(std::string text) { return MakeStatus(StatusCode::kUnavailable, text); }

constexpr unsigned kWithoutTiming = 2;  // A flag of events.

const char* AdviceForCompiler(int error) {
  if (error == kOutOfMemory) return "stop the programs that fill its memory";
  if (error == kNoCompiler) return "install the driver's libnvidia-ptxjitcompiler.so.1";
  return error == kUnsupportedPtxVersion ? "install a newer NVIDIA driver"
                                         : "another NVIDIA driver may help";
}

// An address as the driver's functions take it.
uint64_t AddressOf(const void* pointer) { return reinterpret_cast<uint64_t>(pointer); }

}  // namespace

StatusOr<std::unique_ptr<Device>> Device::Open(DeviceKind kind) {
  KV_ASSIGN_OR_RETURN(const Driver* const driver, DriverOf(kind));
  return Open(*driver);
}

StatusOr<std::unique_ptr<Device>> Device::Open(const Driver& driver) {
  std::unique_ptr<Device> device(new Device);
  device->driver_ = &driver;
  KV_RETURN_IF_ERROR(device->Start());
  return device;
}

Status Device::Start() {
  KV_ASSIGN_OR_RETURN(card_, Card::Find(*driver_));
  int error = driver_->cuDevicePrimaryCtxRetain(&context_, card_.handle);
  if (error == 0) error = driver_->cuCtxSetCurrent(context_);
  for (void** stream : {&stream_, &copy_stream_}) {
    if (error == 0)
      error = driver_->cuStreamCreate(stream, /*flags: does not wait for the default stream*/ 1U);
  }
  if (error == 0) error = driver_->cuEventCreate(&copied_, kWithoutTiming);
  return error == 0 ? OkStatus() : Unusable(*driver_, card_, error);
}

Status Device::Compile(KernelCode& kernel) const {
  const std::string ptx = PtxOfKernel(kernel.name);
  char log[8192] = {};
  int options[] = {kErrorLog, kErrorLogBytes};
  void* values[] = {log, reinterpret_cast<void*>(sizeof(log) - 1)};
  void* function = nullptr;
  int error = driver().cuModuleLoadDataEx(&kernel.module, ptx.c_str(), 2, options, values);
  if (error == 0)
    error = driver().cuModuleGetFunction(&function, kernel.module, kernel.name.c_str());
  if (error == 0) {
    error = driver().cuFuncSetAttribute(function, kMaxDynamicSharedBytes,
                                        static_cast<int>(max_shared_bytes()));
  }
  // Kernels can share a multiprocessor only if they divide its memory alike.
  if (error == 0) error = driver().cuFuncSetAttribute(function, kSharedPercent, 100);
  if (error != 0) {
    return Unavailable(fmt::format("{} cannot load the kernel {}: {}; {}, or use --device cpu{}{}",
                                   name(), kernel.name, ErrorText(*driver_, error),
                                   AdviceForCompiler(error),
                                   log[0] == '\0' ? "" : ". The driver's compiler says:\n", log));
  }
  kernel.function = function;
  return OkStatus();
}

Status Device::CompileKernels() {
  std::vector<KernelCode*> missing;
  for (auto& [name, kernel] : kernels_) {
    if (kernel.function == nullptr) missing.push_back(&kernel);
  }
  // Unless the driver has cached them, some kernels take a second.
  std::vector<Status> results(missing.size());
  std::atomic<size_t> next = 0;
  const auto compile = [&] {
    for (size_t i = next++; i < missing.size(); i = next++) results[i] = Compile(*missing[i]);
  };
  std::vector<std::jthread> threads;
  const size_t count = std::min<size_t>(missing.size(), std::thread::hardware_concurrency());
  while (threads.size() + 1 < count) threads.emplace_back(compile);
  compile();
  threads.clear();
  for (const Status& result : results) KV_RETURN_IF_ERROR(result);
  return OkStatus();
}

Device::~Device() {
  for (const auto& [name, kernel] : kernels_) {
    if (kernel.module != nullptr) driver().cuModuleUnload(kernel.module);
  }
  if (copied_ != nullptr) driver().cuEventDestroy_v2(copied_);
  for (void* stream : {stream_, copy_stream_}) {
    if (stream != nullptr) driver().cuStreamDestroy_v2(stream);
  }
  // The last user's release frees the context's memory. Its handle stays valid for threads that have set it.
  if (context_ != nullptr) driver_->cuDevicePrimaryCtxRelease_v2(card_.handle);
}

const Driver& Device::driver() const {
  static thread_local const void* current = nullptr;
  if (current != context_) {
    Check(driver_->cuCtxSetCurrent(context_), "cuCtxSetCurrent");
    current = context_;
  }
  return *driver_;
}

void Device::Check(int error, const char* what) const {
  if (error == 0) return;
  std::call_once(failing_, [&] {
    failure_ =
        Unavailable(fmt::format("{} failed on {}: {}", what, name(), ErrorText(*driver_, error)));
    has_failed_ = true;
  });
  if (!exits_on_failure_) return;
  WriteLastWords({"kvasir: ", MessageOf(failure_), "; check `nvidia-smi`, or use --device cpu\n"});
  std::quick_exit(EXIT_FAILURE);
}

size_t Device::free_bytes() const {
  size_t free = 0;
  size_t total = 0;
  Check(driver().cuMemGetInfo_v2(&free, &total), "cuMemGetInfo");
  return free;
}

StatusOr<Device::Memory> Device::Allocate(size_t size) {
  Memory memory;
  if (size == 0) return memory;
  ++allocation_count_;
  uint64_t address = 0;
  const int error = driver().cuMemAlloc_v2(&address, size);
  if (error != 0) {
    return ResourceExhausted("{} has no {} MiB left: {}", name(), size >> 20,
                             ErrorText(*driver_, error));
  }
  memory.device_ = this;
  memory.data_ = reinterpret_cast<std::byte*>(address);
  memory.size_ = size;
  return memory;
}

StatusOr<Device::Memory> Device::AllocateOnHost(size_t size) {
  Memory memory;
  if (size == 0) return memory;
  ++allocation_count_;
  void* address = nullptr;
  const int error = driver().cuMemHostAlloc(&address, size, /*flags: mapped for kernels*/ 2);
  if (error != 0) return LockingError(size, error);
  memory.device_ = this;
  memory.data_ = static_cast<std::byte*>(address);
  memory.size_ = size;
  memory.on_host_ = true;
  return memory;
}

StatusOr<std::shared_ptr<const HugeBuffer>> Device::AllocateForCopies(size_t size) {
  KV_ASSIGN_OR_RETURN(HugeBuffer pages, HugeBuffer::Allocate(size));
  std::ranges::fill(pages.bytes(), std::byte{0});
  if (const int error = driver().cuMemHostRegister_v2(pages.data(), size, /*flags=*/0); error != 0)
    return LockingError(size, error);
  return std::shared_ptr<const HugeBuffer>(new HugeBuffer(std::move(pages)),
                                           [this](const HugeBuffer* locked) {
                                             driver().cuMemHostUnregister(locked->data());
                                             delete locked;
                                           });
}

Status Device::LockingError(size_t size, int error) const {
  return ResourceExhausted("cannot lock {} MiB of this machine's memory for {}: {}", size >> 20,
                           name(), ErrorText(*driver_, error));
}

Device::Memory& Device::Memory::operator=(Memory&& other) noexcept {
  std::swap(device_, other.device_);
  std::swap(data_, other.data_);
  std::swap(size_, other.size_);
  std::swap(on_host_, other.on_host_);
  return *this;
}

Device::Memory::~Memory() {
  if (data_ == nullptr) return;
  on_host_ ? device_->driver().cuMemFreeHost(data_)
           : device_->driver().cuMemFree_v2(AddressOf(data_));
}

void Device::Copy(void* to, const void* from, size_t size) {
  if (size == 0) return;
  Check(driver().cuMemcpyAsync(AddressOf(to), AddressOf(from), size, stream_), "cuMemcpyAsync");
}

void Device::CopyAside(void* to, const void* from, size_t size) {
  Check(driver().cuMemcpyAsync(AddressOf(to), AddressOf(from), size, copy_stream_),
        "cuMemcpyAsync");
}

void Device::WaitForCopiesAside() {
  Check(driver().cuEventRecord(copied_, copy_stream_), "cuEventRecord");
  Check(driver().cuStreamWaitEvent(stream_, copied_, 0), "cuStreamWaitEvent");
}

void Device::LetCopiesAsideWait() {
  Check(driver().cuEventRecord(copied_, stream_), "cuEventRecord");
  Check(driver().cuStreamWaitEvent(copy_stream_, copied_, 0), "cuStreamWaitEvent");
}

void Device::MarkCopiesAside(Mark& mark) {
  if (mark == nullptr) {
    void* event = nullptr;
    Check(driver().cuEventCreate(&event, kWithoutTiming), "cuEventCreate");
    mark = Mark(event, [this](void* own) { driver().cuEventDestroy_v2(own); });
  }
  Check(driver().cuEventRecord(mark.get(), copy_stream_), "cuEventRecord");
}

bool Device::HasPassed(const Mark& mark) const {
  const int error = driver().cuEventQuery(mark.get());
  if (error != kNotReady) Check(error, "a copy");
  return error == 0 && !has_failed();
}

void Device::LaunchBytes(const KernelCode& kernel, Grid grid, const void* params) {
  KV_CHECK(kernel.function != nullptr);
  void* arguments[] = {const_cast<void*>(params)};
  recorded_.has_value() ? recorded_->push_back(&kernel) : CountLaunches(std::array{&kernel});
  Check(driver().cuLaunchKernel(kernel.function, grid.blocks_x, grid.blocks_y, 1, 32 * grid.warps,
                                1, 1, grid.shared_bytes, stream_, arguments, nullptr),
        kernel.name.c_str());
}

void Device::CountLaunches(std::span<const KernelCode* const> kernels) {
  launch_count_ += kernels.size();
  if (listed_ == nullptr) return;
  for (const KernelCode* const kernel : kernels) listed_->insert(kernel->name);
}

void Device::Synchronize() {
  ++wait_count_;
  Check(driver().cuStreamSynchronize(stream_), "a GPU kernel");
}

Device::Graph& Device::Graph::operator=(Graph&& other) noexcept {
  std::swap(device_, other.device_);
  std::swap(executable_, other.executable_);
  std::swap(kernels_, other.kernels_);
  return *this;
}

Device::Graph::~Graph() {
  if (executable_ != nullptr) device_->driver().cuGraphExecDestroy(executable_);
}

void Device::BeginRecording() {
  ++allocation_count_;
  recorded_.emplace();
  Check(driver().cuStreamBeginCapture_v2(stream_, /*mode: this thread*/ 1), "cuStreamBeginCapture");
}

StatusOr<Device::Graph> Device::EndRecording() {
  void* recorded = nullptr;
  Check(driver().cuStreamEndCapture(stream_, &recorded), "cuStreamEndCapture");
  Graph graph;
  graph.device_ = this;
  graph.kernels_ = *std::exchange(recorded_, std::nullopt);
  int error = driver().cuGraphInstantiateWithFlags(&graph.executable_, recorded, 0);
  Check(driver().cuGraphDestroy(recorded), "cuGraphDestroy");
  // Otherwise the first launch would allocate the graph's memory on the device.
  if (error == 0) error = driver().cuGraphUpload(graph.executable_, stream_);
  if (error != 0) {
    return ResourceExhausted(
        "{} cannot hold the graphs of the steps: {}; give a smaller --kv-memory", name(),
        ErrorText(*driver_, error));
  }
  return graph;
}

void Device::Launch(const Graph& graph) {
  Check(driver().cuGraphLaunch(graph.executable_, stream_), "cuGraphLaunch");
  ++graph_launch_count_;
  CountLaunches(graph.kernels_);
}

}  // namespace kvasir::gpu
