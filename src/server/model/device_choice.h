// What --device means on this machine. Nothing here opens a context on a GPU. Thread: any.
#ifndef KVASIR_SERVER_MODEL_DEVICE_CHOICE_H_
#define KVASIR_SERVER_MODEL_DEVICE_CHOICE_H_

#include <string>

#include "base/status.h"
#include "gguf/file.h"
#include "model/device_profile.h"
#include "server/model/model_flags.h"

namespace kvasir {

// Where a model computes, for people.
struct DeviceChoice {
  std::string
      name;  // That of the GPU, or "CPU". Empty if --device leaves no doubt that it is the CPU.
  std::string reason;  // Only with --device auto.

  // `obstacle` is why the GPU was not taken.
  static DeviceChoice OfCpu(const Status& obstacle);
  std::string Text() const { return reason.empty() ? name : name + ", because " + reason; }
};

// That of the GPU which `flags` name, or might choose. A CPU's if there is none.
DeviceProfile ExpectedProfile(const ModelSettings& flags);

// Fails if a GPU is out of the question for `model`, whatever its memory. Otherwise gives its name.
StatusOr<std::string> FindGpuFor(const ModelSettings& flags, const GgufFile& model);

// A line for the log if --device was not given, and a GPU could compute the model. Otherwise empty.
// NVIDIA's driver may need a second to answer.
std::string HintOfUnusedGpu(const ModelSettings& flags, const GgufFile& model);

}  // namespace kvasir

#endif  // KVASIR_SERVER_MODEL_DEVICE_CHOICE_H_
