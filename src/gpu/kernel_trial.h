// KernelTrial: finds the kernel that is to blame when a device's bits differ from the CPU's.
//
// A kernel is trusted once a result that it took part in was right. So a caller that brings in few new
// kernels before each comparison gets an error that names few. Thread: that of the device.
#ifndef KVASIR_GPU_KERNEL_TRIAL_H_
#define KVASIR_GPU_KERNEL_TRIAL_H_

#include <set>
#include <span>
#include <string>

#include "base/status.h"
#include "gpu/device.h"

namespace kvasir::gpu {

class KernelTrial {
 public:
  // Watches the launches of `device`, which must outlive the trial.
  explicit KernelTrial(Device& device) : device_(device) { device_.ListLaunches(&launched_); }
  ~KernelTrial() { device_.ListLaunches(nullptr); }
  KernelTrial(const KernelTrial&) = delete;
  KernelTrial& operator=(const KernelTrial&) = delete;

  Device& device() const { return device_; }
  const std::set<std::string>& trusted() const { return trusted_; }

  // The verdict on the kernels that were launched since the last call. kFailedPrecondition, with their
  // names and the remedy, unless `is_right`.
  Status Judge(bool is_right);

 private:
  Device& device_;
  std::set<std::string> launched_, trusted_;
};

// Whether the bits are equal. All NaNs count as one value, because processors choose their payloads.
bool AreSame(std::span<const float> a, std::span<const float> b);

}  // namespace kvasir::gpu

#endif  // KVASIR_GPU_KERNEL_TRIAL_H_
