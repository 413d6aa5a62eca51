#include "server/parent_link.h"

#include <poll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdlib>

#include "base/byte_size.h"
#include "io/log.h"
#include "io/text_file.h"
#include "server/packed.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

void SendToParent(const std::string& message) {
  ::send(kParentSocket, message.data(), message.size(), MSG_NOSIGNAL);
}

}  // namespace

std::optional<ParentLink> ParentLink::OfThisProcess() {
  const char* const path = std::getenv(kParentVariable);
  if (path == nullptr) return std::nullopt;
  auto link = UnpackMessage<ParentLink>(ReadBinary(path, kMaxTextBytes).value_or(""));
  if (!link.has_value()) return std::nullopt;
  StartLog(link->config.log_json);
  ::unsetenv(kParentVariable);
  ::setenv("HF_HUB_OFFLINE", "1", /*replace=*/1);
  ::prctl(PR_SET_NAME, "kvasir");
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  pollfd parent = {kParentSocket, 0, 0};
  if (::poll(&parent, 1, 0) != 0) ::_exit(1);  // It has ended before that line.
  ::signal(SIGTTOU, SIG_IGN);                  // This process is not in the terminal's group.
  if (link->config.stores.has_noted_disk()) link->config.stores.disk_at_start.ProbeAgain();
  return link;
}

Status ParentLink::Reserve(const MemoryPlan& plan) const {
  // The rest of the plan is for the worst case. If it does not fit, the model runs alone, with a warning.
  constexpr uint64_t kLeastWorkingBytes = uint64_t{32} << 20;
  if (plan.weight_bytes + plan.kv_bytes + kLeastWorkingBytes > memory_bytes) {
    return ResourceExhausted(
        "it needs {} of memory with {} of KV, but all models together may have only {}; use a "
        "smaller type, --ctx or --kv-memory",
        ShownBytes(plan.total_bytes()), ShownBytes(plan.kv_bytes), ShownBytes(memory_bytes));
  }
  SendToParent(fmt::format("needs {}", std::min(plan.total_bytes(), memory_bytes)));
  char answer = 0;
  return ::recv(kParentSocket, &answer, 1, 0) == 1 ? OkStatus() : Internal("its parent has ended");
}

void ParentLink::SayReady(const MemoryPlan& plan) const {
  SendToParent(fmt::format("ready {}", std::min(plan.total_bytes(), memory_bytes)));
}

void ParentLink::SayEnded(const EndedRequest& request) {
  SendToParent("ended " + FormatEndedRequest(request));
}

void ParentLink::SayStatus(const PromptStatus& status) {
  SendToParent("prompt " + FormatPromptStatus(status));
}

void ParentLink::SayMissed(const std::string& place) { SendToParent("missed " + place); }

void ParentLink::SayError(const Status& status) {
  SendToParent(fmt::format("error {}", MessageOf(status)));
}

}  // namespace kvasir
