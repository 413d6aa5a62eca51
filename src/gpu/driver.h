// The functions of NVIDIA's driver that Kvasir calls, under the driver's own names.
//
// LoadDriver finds them in libcuda.so.1, which comes with the driver, so that the program needs no CUDA
// toolkit to build or to run. SimulatedDriver has functions of the same meaning that run the kernels'
// C++ form on this machine's processor (gpu/emulator).
//
// Only device.cc calls them. Thread: constant tables.
#ifndef KVASIR_GPU_DRIVER_H_
#define KVASIR_GPU_DRIVER_H_

#include <cstddef>
#include <cstdint>
#include <cstdlib>

#include "base/status.h"

namespace kvasir::gpu {

// Attributes for cuDeviceGetAttribute.
inline constexpr int kKilohertz = 13;
inline constexpr int kMultiprocessorCount = 16;
inline constexpr int kIntegrated = 18;
inline constexpr int kMemoryKilohertz = 36;
inline constexpr int kMemoryBusBits = 37;
inline constexpr int kMajorCapability = 75;
inline constexpr int kMinorCapability = 76;
inline constexpr int kMaxSharedBytes = 97;  // For a block that asks for them.

// Attributes for cuFuncSetAttribute.
inline constexpr int kMaxDynamicSharedBytes = 8;
inline constexpr int kSharedPercent = 9;  // Of the memory that is otherwise the L1 cache.

// Options of cuModuleLoadDataEx: a buffer for the compiler's messages, and its size.
inline constexpr int kErrorLog = 5;
inline constexpr int kErrorLogBytes = 6;

// Whether cuLaunchKernel accepts so many blocks.
constexpr bool IsValidGrid(uint32_t x, uint32_t y) {
  return x >= 1 && x <= 0x7FFFFFFF && y >= 1 && y <= 65535;
}

// Errors.
inline constexpr int kOutOfMemory = 2;
inline constexpr int kNoCompiler = 221;
inline constexpr int kUnsupportedPtxVersion = 222;
inline constexpr int kNotReady = 600;  // What cuEventQuery returns before its point is reached.

// Errors are numbers; 0 is success. Addresses of the device are 64 bits wide.
struct Driver {
  int (*cuInit)(unsigned flags);
  int (*cuGetErrorString)(int error, const char** text);
  int (*cuDeviceGetCount)(int* count);
  int (*cuDeviceGet)(int* device, int ordinal);
  int (*cuDeviceGetName)(char* name, int size, int device);
  int (*cuDeviceGetAttribute)(int* value, int attribute, int device);
  int (*cuDevicePrimaryCtxRetain)(void** context, int device);
  int (*cuDevicePrimaryCtxRelease_v2)(int device);
  int (*cuCtxSetCurrent)(void* context);
  int (*cuMemGetInfo_v2)(size_t* free, size_t* total);
  int (*cuModuleLoadDataEx)(void** module, const void* ptx, unsigned option_count, int* options,
                            void** values);
  int (*cuModuleGetFunction)(void** function, void* module, const char* name);
  int (*cuModuleUnload)(void* module);
  int (*cuFuncSetAttribute)(void* function, int attribute, int value);
  int (*cuMemAlloc_v2)(uint64_t* address, size_t size);
  int (*cuMemFree_v2)(uint64_t address);
  int (*cuMemHostAlloc)(void** address, size_t size, unsigned flags);
  int (*cuMemFreeHost)(void* address);
  int (*cuMemHostRegister_v2)(void* address, size_t size, unsigned flags);
  int (*cuMemHostUnregister)(void* address);
  int (*cuMemcpyAsync)(uint64_t to, uint64_t from, size_t size, void* stream);
  int (*cuStreamCreate)(void** stream, unsigned flags);
  int (*cuStreamDestroy_v2)(void* stream);
  int (*cuStreamSynchronize)(void* stream);
  int (*cuStreamWaitEvent)(void* stream, void* event, unsigned flags);
  int (*cuEventCreate)(void** event, unsigned flags);
  int (*cuEventRecord)(void* event, void* stream);
  int (*cuEventQuery)(void* event);
  int (*cuEventDestroy_v2)(void* event);
  int (*cuStreamBeginCapture_v2)(void* stream, int mode);
  int (*cuStreamEndCapture)(void* stream, void** graph);
  int (*cuGraphInstantiateWithFlags)(void** executable, void* graph, unsigned long long flags);
  int (*cuGraphUpload)(void* executable, void* stream);
  int (*cuGraphLaunch)(void* executable, void* stream);
  int (*cuGraphExecDestroy)(void* executable);
  int (*cuGraphDestroy)(void* graph);
  int (*cuLaunchKernel)(void* function, unsigned grid_x, unsigned grid_y, unsigned grid_z,
                        unsigned block_x, unsigned block_y, unsigned block_z, unsigned shared_bytes,
                        void* stream, void** params, void** extra);
};

// kUnavailable if there is no driver, or one that lacks a function.
StatusOr<const Driver*> LoadDriver();
const Driver& SimulatedDriver();

// For tests of whole programs. If KVASIR_TEST_GPU names a file, the simulated GPU takes the place of NVIDIA's,
// as a card with as many MiB free as the file says. The card is lost when the file is deleted.
inline const char* TestCardFile() { return std::getenv("KVASIR_TEST_GPU"); }

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_DRIVER_H_
