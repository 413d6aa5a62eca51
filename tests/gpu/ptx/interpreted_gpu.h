// InterpretedGpu: a driver whose kernels run in the interpreter. A gpu::Device hands it the PTX that is
// embedded in the program, as it does with NVIDIA's driver. Streams and graphs are the simulated driver's.
//
// The functions of a driver have no object, so only one InterpretedGpu may exist at a time.
#ifndef KVASIR_TESTS_GPU_PTX_INTERPRETED_GPU_H_
#define KVASIR_TESTS_GPU_PTX_INTERPRETED_GPU_H_

#include <cstdint>
#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <vector>

#include "base/status.h"
#include "gpu/device.h"
#include "gpu/driver.h"
#include "tests/gpu/ptx/interpreter.h"

namespace kvasir::ptx {

class InterpretedGpu {
 public:
  struct Finished {
    Launch launch;
    Work work;
  };

  // `edit` may change the PTX before it is parsed.
  explicit InterpretedGpu(int multiprocessors, std::function<void(std::string&)> edit = nullptr);
  ~InterpretedGpu();
  InterpretedGpu(const InterpretedGpu&) = delete;
  InterpretedGpu& operator=(const InterpretedGpu&) = delete;

  // The device must not outlive this object. The following functions REQUIRE that one was opened.
  StatusOr<std::unique_ptr<gpu::Device>> Open() { return gpu::Device::Open(driver_); }
  const Module& module() const { return interpreter_->module(); }
  const std::set<std::string>& faults() const { return interpreter_->faults(); }
  const std::vector<Finished>& finished() const { return finished_; }

 private:
  static int LoadModule(void** module, const void* ptx, unsigned option_count, int* options,
                        void** values);
  static int LaunchKernel(void* function, unsigned grid_x, unsigned grid_y, unsigned grid_z,
                          unsigned block_x, unsigned block_y, unsigned block_z,
                          unsigned shared_bytes, void* stream, void** params, void** extra);
  static int Allocate(void** address, size_t size, unsigned flags);
  static int Free(void* address);

  const int multiprocessors_;
  const std::function<void(std::string&)> edit_;
  gpu::Driver driver_;
  std::optional<Interpreter> interpreter_;
  std::vector<Finished> finished_;
};

}  // namespace kvasir::ptx

#endif  // KVASIR_TESTS_GPU_PTX_INTERPRETED_GPU_H_
