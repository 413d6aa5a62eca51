// The driver's functions on this machine. Device memory is ordinary memory. Queued work runs only when the
// caller waits for it, or asks for the second time whether it is done. So a test fails if the code uses a
// result too early.
#include <unistd.h>

#include <cstdlib>
#include <cstring>
#include <deque>
#include <functional>
#include <memory>
#include <utility>
#include <vector>

#include "base/check.h"
#include "gpu/driver.h"
#include "gpu/simulated.h"

namespace kvasir::gpu {
namespace {

constexpr int kInvalidValue = 1;
constexpr int kOutOfMemory = 2;
constexpr int kInvalidContext = 201;
constexpr int kNotFound = 500;

// As with the real driver, a thread can do nothing before it has set a context.
thread_local void* current_context = nullptr;
char the_context = 0;

using Work = std::function<void()>;

struct Stream {
  std::deque<Work> queue;
  uint64_t done = 0;   // Pieces of work that have left the queue.
  bool asked = false;  // cuStreamQuery was called since the last new work.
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
};

int Put(void* to, Work work) {
  if (current_context == nullptr) return kInvalidContext;
  auto* const stream = static_cast<Stream*>(to);
  if (stream->recording != nullptr) {
    stream->recording->push_back(std::move(work));
  } else {
    stream->queue.push_back(std::move(work));
    stream->asked = false;
  }
  return 0;
}

int Finish(void* stream) {
  static_cast<Stream*>(stream)->DoUntil(static_cast<Stream*>(stream)->end());
  return 0;
}

int GetMemory(size_t* free, size_t* total) {
  *free = *total =
      static_cast<size_t>(sysconf(_SC_PHYS_PAGES)) * static_cast<size_t>(sysconf(_SC_PAGESIZE));
  return 0;
}

int Launch(void* function, unsigned grid_x, unsigned grid_y, unsigned, unsigned, unsigned, unsigned,
           unsigned, void* stream, void** params, void**) {
  if (!IsValidGrid(grid_x, grid_y)) return kInvalidValue;
  // The real driver copies the parameters, too: the caller's may be gone when a graph runs.
  struct Params {
    alignas(16) std::byte bytes[512];
  };
  const auto* const kernel = static_cast<const SimulatedKernel*>(function);
  Params copy = {};
  KV_CHECK_LE(kernel->param_bytes, sizeof(copy));
  std::memcpy(copy.bytes, params[0], kernel->param_bytes);
  return Put(stream, [=] {
    for (unsigned y = 0; y < grid_y; ++y) {
      for (unsigned x = 0; x < grid_x; ++x) RunSimulatedBlock(*kernel, copy.bytes, x, y);
    }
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
    .cuDeviceGetAttribute =
        [](int* value, int attribute, int) {
          if (attribute == kIntegrated) return *value = 1, 0;
          return *value = attribute == kMultiprocessorCount ? 4 : 9, 0;
        },
    .cuDevicePrimaryCtxRetain = [](void** context, int) { return *context = &the_context, 0; },
    .cuCtxSetCurrent = [](void* context) { return current_context = context, 0; },
    .cuMemGetInfo_v2 = GetMemory,
    .cuModuleLoadDataEx = [](void** module, const void*, unsigned, int*,
                             void**) { return *module = nullptr, 0; },
    .cuModuleGetFunction =
        [](void** function, void*, const char* name) {
          const SimulatedKernel* const kernel = FindSimulatedKernel(name);
          *function = const_cast<SimulatedKernel*>(kernel);
          return kernel == nullptr ? kNotFound : 0;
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
    .cuStreamQuery =
        [](void* stream) {
          if (std::exchange(static_cast<Stream*>(stream)->asked, true)) Finish(stream);
          return static_cast<Stream*>(stream)->queue.empty() ? 0 : kNotReady;
        },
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

int QueueOnSimulatedStream(void* stream, Work work) { return Put(stream, std::move(work)); }

}  // namespace kvasir::gpu
