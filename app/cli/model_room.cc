#include "cli/model_room.h"

#include <sys/resource.h>
#include <sys/sysinfo.h>
#include <unistd.h>

#include <algorithm>
#include <fstream>
#include <string>

#include "base/byte_size.h"
#include "base/machine_share.h"
#include "model/config/quantize_plan.h"

namespace kvasir {
namespace {

// The largest type whose weights leave a fifth of `room` for KV and other programs.
std::string AdviseOnType(const ModelSource& model, uint64_t room) {
  std::string advice = "use a smaller model";
  for (const QuantizeType& type : QuantizeTypes()) {
    const auto plan = PlanQuantization(model.gguf(), type, /*allow_requantize=*/true);
    if (!plan.ok()) break;
    uint64_t bytes = 0;
    for (const PlannedTensor& tensor : *plan) bytes += tensor.bytes();
    if (bytes <= room / 5 * 4) {
      return fmt::format("in {0} they would take {1}: write :{0} after a repository or a folder",
                         type.name, ShownBytes(bytes));
    }
    advice =
        fmt::format("even {} would take {}, so use a smaller model", type.name, ShownBytes(bytes));
  }
  return advice;
}

}  // namespace

uint64_t FreeAddressBytes() {
  rlimit space = {};
  uint64_t pages = 0;
  if (::getrlimit(RLIMIT_AS, &space) != 0 || !(std::ifstream("/proc/self/statm") >> pages)) {
    return UINT64_MAX;
  }
  const uint64_t mapped = pages * static_cast<uint64_t>(::sysconf(_SC_PAGE_SIZE));
  return space.rlim_cur - std::min<uint64_t>(space.rlim_cur, mapped);
}

Status CheckRoomFor(const ModelSource& model, uint64_t address_bytes) {
  struct sysinfo machine = {};
  if (::sysinfo(&machine) != 0) return OkStatus();
  const uint64_t memory = std::min<uint64_t>(machine.totalram * machine.mem_unit, ContainerBytes());
  // A model that runs only with swap is slow, but that is the user's choice.
  const uint64_t with_swap = memory + machine.totalswap * machine.mem_unit;
  const uint64_t needed = model.gguf().tensor_bytes();
  if (needed <= std::min(with_swap, address_bytes)) return OkStatus();
  const uint64_t room = std::min(memory, address_bytes);
  const char* limit = room == address_bytes      ? "`ulimit -v` leaves"
                      : room == ContainerBytes() ? "this container has"
                                                 : "this machine has";
  return ResourceExhausted("its weights need {} of memory, but {} only {}; {}", ShownBytes(needed),
                           limit, ShownBytes(room), AdviseOnType(model, room));
}

Status WithAddressLimit(const Status& status) {
  rlimit space = {};
  if (status.code() != StatusCode::kResourceExhausted || ::getrlimit(RLIMIT_AS, &space) != 0 ||
      space.rlim_cur == RLIM_INFINITY) {
    return status;
  }
  return ResourceExhausted(
      "{}; `ulimit -v` allows only {}: raise it, or lower --kv-memory or --threads",
      MessageOf(status), ShownBytes(space.rlim_cur));
}

}  // namespace kvasir
