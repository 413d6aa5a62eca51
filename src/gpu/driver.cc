#include "gpu/driver.h"

#include <dlfcn.h>

namespace kvasir::gpu {
namespace {

constexpr const char* kLibrary = "libcuda.so.1";

StatusOr<Driver> Load() {
  void* const library = dlopen(kLibrary, RTLD_NOW | RTLD_LOCAL);
  if (library == nullptr) {
    return MakeStatus(StatusCode::kUnavailable,
                      "no NVIDIA driver was found (libcuda.so.1); install the driver, or use "
                      "--device cpu");
  }
  Driver driver = {};
  const char* missing = nullptr;
  const auto find = [&]<typename Function>(const char* name, Function*& function) {
    function = reinterpret_cast<Function*>(dlsym(library, name));
    if (function == nullptr) missing = name;
  };
#define KVASIR_FIND(name) find(#name, driver.name)
  KVASIR_FIND(cuInit);
  KVASIR_FIND(cuGetErrorString);
  KVASIR_FIND(cuDeviceGetCount);
  KVASIR_FIND(cuDeviceGet);
  KVASIR_FIND(cuDeviceGetName);
  KVASIR_FIND(cuDeviceGetAttribute);
  KVASIR_FIND(cuDevicePrimaryCtxRetain);
  KVASIR_FIND(cuDevicePrimaryCtxRelease_v2);
  KVASIR_FIND(cuCtxSetCurrent);
  KVASIR_FIND(cuMemGetInfo_v2);
  KVASIR_FIND(cuModuleLoadDataEx);
  KVASIR_FIND(cuModuleGetFunction);
  KVASIR_FIND(cuModuleUnload);
  KVASIR_FIND(cuFuncSetAttribute);
  KVASIR_FIND(cuMemAlloc_v2);
  KVASIR_FIND(cuMemFree_v2);
  KVASIR_FIND(cuMemHostAlloc);
  KVASIR_FIND(cuMemFreeHost);
  KVASIR_FIND(cuMemHostRegister_v2);
  KVASIR_FIND(cuMemHostUnregister);
  KVASIR_FIND(cuMemcpyAsync);
  KVASIR_FIND(cuStreamCreate);
  KVASIR_FIND(cuStreamDestroy_v2);
  KVASIR_FIND(cuStreamSynchronize);
  KVASIR_FIND(cuEventQuery);
  KVASIR_FIND(cuStreamWaitEvent);
  KVASIR_FIND(cuEventCreate);
  KVASIR_FIND(cuEventRecord);
  KVASIR_FIND(cuEventDestroy_v2);
  KVASIR_FIND(cuStreamBeginCapture_v2);
  KVASIR_FIND(cuStreamEndCapture);
  KVASIR_FIND(cuGraphInstantiateWithFlags);
  KVASIR_FIND(cuGraphUpload);
  KVASIR_FIND(cuGraphLaunch);
  KVASIR_FIND(cuGraphExecDestroy);
  KVASIR_FIND(cuGraphDestroy);
  KVASIR_FIND(cuLaunchKernel);
  if (missing != nullptr) {
    return MakeStatus(StatusCode::kUnavailable,
                      "the NVIDIA driver is too old: it has no {}; version 470 or newer "
                      "is needed",
                      missing);
  }
#undef KVASIR_FIND
  return driver;
}

}  // namespace

StatusOr<const Driver*> LoadDriver() {
  // The library stays loaded: the driver does not support being unloaded.
  static const StatusOr<Driver> driver = Load();
  if (!driver.ok()) return driver.status();
  return &*driver;
}

}  // namespace kvasir::gpu
