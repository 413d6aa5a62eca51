// The driver's functions on this machine. Device memory is ordinary memory. Queued work runs only when the
// caller waits for it, or asks for the second time whether it is done. So a test fails if the code uses a
// result too early.
#include <unistd.h>

#include <atomic>
#include <cstdlib>
#include <cstring>
#include <deque>
#include <fstream>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "base/check.h"
#include "base/rng.h"
#include "base/standard_streams.h"
#include "gpu/driver.h"
#include "gpu/emulator/kernel_tables.h"

namespace kvasir::gpu {
namespace {

constexpr int kInvalidValue = 1;
constexpr int kInvalidContext = 201;
constexpr int kNotFound = 500;
constexpr int kLaunchFailed = 719;

// As with the real driver, a thread can do nothing before it has set a context.
thread_local void* current_context = nullptr;
char the_context = 0;

using Work = std::function<void()>;

struct Stream {
  std::deque<Work> queue;
  uint64_t done = 0;  // Pieces of work that have left the queue.
  std::unique_ptr<std::vector<Work>>
      recording;  // The graph that is being recorded from it, if any.

  void DoUntil(uint64_t end) {
    while (done < end) {
      const Work work = std::move(queue.front());
      queue.pop_front();
      ++done;
      work();
    }
  }
  uint64_t end() const { return done + queue.size(); }
};

struct Event {
  Stream* stream = nullptr;
  uint64_t end = 0;
  bool asked = false;  // cuEventQuery was called since it was recorded.
};

int Put(void* to, Work work) {
  if (current_context == nullptr) return kInvalidContext;
  auto* const stream = static_cast<Stream*>(to);
  if (stream->recording != nullptr) {
    stream->recording->push_back(std::move(work));
  } else {
    stream->queue.push_back(std::move(work));
  }
  return 0;
}

int Finish(void* stream) {
  if (TestCardFile() != nullptr && !std::ifstream(TestCardFile())) return kLaunchFailed;
  static_cast<Stream*>(stream)->DoUntil(static_cast<Stream*>(stream)->end());
  return 0;
}

int GetMemory(size_t* free, size_t* total) {
  *free = *total =
      static_cast<size_t>(sysconf(_SC_PHYS_PAGES)) * static_cast<size_t>(sysconf(_SC_PAGESIZE));
  if (size_t mib = 0; TestCardFile() != nullptr && std::ifstream(TestCardFile()) >> mib)
    *free = mib << 20;
  return 0;
}

// Every kernel is a module of its own.
struct Function {
  const emulator::Kernel* kernel = nullptr;
  unsigned max_shared_bytes = 48 << 10;
};

int GetFunction(void** function, void* module, const char* name) {
  for (const emulator::Kernel* kernel : emulator::kKernelTables) {
    for (; kernel->name != nullptr; ++kernel) {
      if (std::strcmp(kernel->name, name) != 0) continue;
      static_cast<Function*>(module)->kernel = kernel;
      return *function = module, 0;
    }
  }
  return kNotFound;
}

int GetAttribute(int* value, int attribute, int /*device*/) {
  *value = attribute == kIntegrated            ? static_cast<int>(TestCardFile() == nullptr)
           : attribute == kMultiprocessorCount ? 4
           : attribute == kKilohertz           ? 50'000
           : attribute == kMajorCapability     ? 8
           : attribute == kMaxSharedBytes      ? 227 << 10
                                               : 0;
  return 0;
}

int Launch(void* function, unsigned grid_x, unsigned grid_y, unsigned, unsigned threads, unsigned,
           unsigned, unsigned shared_bytes, void* stream, void** params, void**) {
  const auto [kernel, max_shared_bytes] = *static_cast<const Function*>(function);
  if (!IsValidGrid(grid_x, grid_y) || threads > kernel->max_threads ||
      shared_bytes > max_shared_bytes) {
    return kInvalidValue;
  }
  // The real driver copies the parameters, too: the caller's may be gone when a graph runs.
  struct Params {
    alignas(16) std::byte bytes[512];
  };
  Params copy = {};
  KV_CHECK_LE(kernel->param_bytes, sizeof(copy));
  std::memcpy(copy.bytes, params[0], kernel->param_bytes);
  return Put(stream, [=, kernel = kernel] {
    // A step has the same number of launches each time, so a plain count might repeat its variants.
    static std::atomic<uint64_t> launches = 0;
    const auto variant = static_cast<uint32_t>(Mix64(++launches));
    const char* const fault =
        emulator::Run({kernel, copy.bytes, {grid_x, grid_y}, threads, shared_bytes, variant});
    if (fault == nullptr) return;
    WriteLastWords({"kvasir: in the simulated kernel ", kernel->name, ", ", fault, "\n"});
    std::abort();
  });
}

constexpr Driver kDriver = {
    .cuInit = [](unsigned) { return 0; },
    .cuGetErrorString =
        [](int error, const char** text) {
          *text = error == kOutOfMemory ? "out of memory"
                  : error == kNotFound  ? "not found"
                                        : "invalid value";
          return 0;
        },
    .cuDeviceGetCount = [](int* count) { return *count = 1, 0; },
    .cuDeviceGet = [](int* device, int) { return *device = 0; },
    .cuDeviceGetName =
        [](char* name, int size, int) {
          return std::strncpy(name, "the simulated GPU", static_cast<size_t>(size)), 0;
        },
    .cuDeviceGetAttribute = GetAttribute,
    .cuDevicePrimaryCtxRetain = [](void** context, int) { return *context = &the_context, 0; },
    .cuDevicePrimaryCtxRelease_v2 = [](int) { return 0; },
    .cuCtxSetCurrent = [](void* context) { return current_context = context, 0; },
    .cuMemGetInfo_v2 = GetMemory,
    .cuModuleLoadDataEx = [](void** module, const void*, unsigned, int*,
                             void**) { return *module = new Function, 0; },
    .cuModuleGetFunction = GetFunction,
    .cuModuleUnload = [](void* module) { return delete static_cast<Function*>(module), 0; },
    .cuFuncSetAttribute =
        [](void* function, int attribute, int value) {
          if (attribute != kMaxDynamicSharedBytes) return 0;
          return static_cast<Function*>(function)->max_shared_bytes = static_cast<unsigned>(value),
                 0;
        },
    .cuMemAlloc_v2 =
        [](uint64_t* address, size_t size) {
          if (current_context == nullptr) return kInvalidContext;
          void* const memory = std::aligned_alloc(256, (size + 255) / 256 * 256);
          *address = reinterpret_cast<uint64_t>(memory);
          return memory == nullptr ? kOutOfMemory : 0;
        },
    .cuMemFree_v2 = [](uint64_t address) { return std::free(reinterpret_cast<void*>(address)), 0; },
    .cuMemHostAlloc =
        [](void** address, size_t size, unsigned) {
          *address = std::aligned_alloc(4096, (size + 4095) / 4096 * 4096);
          return *address == nullptr ? kOutOfMemory : 0;
        },
    .cuMemFreeHost = [](void* address) { return std::free(address), 0; },
    .cuMemHostRegister_v2 =
        [](void*, size_t, unsigned) { return current_context == nullptr ? kInvalidContext : 0; },
    .cuMemHostUnregister = [](void*) { return 0; },
    .cuMemcpyAsync =
        [](uint64_t to, uint64_t from, size_t size, void* stream) {
          return Put(stream, [=] {
            std::memcpy(reinterpret_cast<void*>(to), reinterpret_cast<const void*>(from), size);
          });
        },
    .cuStreamCreate = [](void** stream, unsigned) { return *stream = new Stream, 0; },
    .cuStreamDestroy_v2 =
        [](void* stream) { return Finish(stream), delete static_cast<Stream*>(stream), 0; },
    .cuStreamSynchronize = Finish,
    .cuStreamWaitEvent =
        [](void* stream, void* event, unsigned) {
          return Put(stream,
                     [event = *static_cast<Event*>(event)] { event.stream->DoUntil(event.end); });
        },
    .cuEventCreate = [](void** event, unsigned) { return *event = new Event, 0; },
    .cuEventRecord =
        [](void* event, void* of) {
          auto* const stream = static_cast<Stream*>(of);
          return *static_cast<Event*>(event) = {stream, stream->end()}, 0;
        },
    .cuEventQuery =
        [](void* event) {
          auto& [stream, end, asked] = *static_cast<Event*>(event);
          if (std::exchange(asked, true)) stream->DoUntil(end);
          return stream->done >= end ? 0 : kNotReady;
        },
    .cuEventDestroy_v2 = [](void* event) { return delete static_cast<Event*>(event), 0; },
    .cuStreamBeginCapture_v2 =
        [](void* stream, int) {
          static_cast<Stream*>(stream)->recording = std::make_unique<std::vector<Work>>();
          return 0;
        },
    .cuStreamEndCapture =
        [](void* stream, void** graph) {
          *graph = static_cast<Stream*>(stream)->recording.release();
          return *graph == nullptr ? kInvalidValue : 0;
        },
    .cuGraphInstantiateWithFlags =
        [](void** executable, void* graph, unsigned long long) {
          *executable = new std::vector<Work>(*static_cast<std::vector<Work>*>(graph));
          return 0;
        },
    .cuGraphUpload = [](void* executable,
                        void*) { return executable == nullptr ? kInvalidValue : 0; },
    .cuGraphLaunch =
        [](void* executable, void* stream) {
          for (const Work& work : *static_cast<std::vector<Work>*>(executable)) {
            if (const int error = Put(stream, work); error != 0) return error;
          }
          return 0;
        },
    .cuGraphExecDestroy =
        [](void* executable) { return delete static_cast<std::vector<Work>*>(executable), 0; },
    .cuGraphDestroy = [](void* graph) { return delete static_cast<std::vector<Work>*>(graph), 0; },
    .cuLaunchKernel = Launch,
};

}  // namespace

const Driver& SimulatedDriver() { return kDriver; }

}  // namespace kvasir::gpu
