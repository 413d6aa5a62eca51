#include "serve/parent_link.h"

#include <poll.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <csignal>
#include <cstdlib>
#include <nlohmann/json.hpp>

#include "base/byte_size.h"
#include "base/json.h"
#include "io/text_file.h"
#include "wire/child_process.h"

namespace kvasir {
namespace {

void SendToParent(const std::string& message) {
  ::send(kParentSocket, message.data(), message.size(), MSG_NOSIGNAL);
}

}  // namespace

std::string ParentLink::Text() const {
  return DumpJson(Json::array({arguments, typed, model, names, port, pass, memory_bytes, sharers,
                               responses, has_keys, places, settings, files, erased_salts}));
}

std::optional<ParentLink> ParentLink::OfThisProcess() {
  const char* const path = std::getenv(kParentVariable);
  const Json json = path == nullptr ? Json() : ReadJson(ReadText(path).value_or(""));
  if (!json.is_array() || json.size() != 14) return std::nullopt;
  ::unsetenv(kParentVariable);
  ::setenv("HF_HUB_OFFLINE", "1", /*replace=*/1);
  ::prctl(PR_SET_NAME, "kvasir");
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  pollfd parent = {kParentSocket, 0, 0};
  if (::poll(&parent, 1, 0) != 0) ::_exit(1);  // It has ended before that line.
  ::signal(SIGTTOU, SIG_IGN);                  // This process is not in the terminal's group.
  return ParentLink{json[0], json[1], json[2], json[3],  json[4],  json[5],  json[6],
                    json[7], json[8], json[9], json[10], json[11], json[12], json[13]};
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

void ParentLink::SayMissed(const std::string& place) { SendToParent("missed " + place); }

void ParentLink::SayError(const Status& status) {
  SendToParent(fmt::format("error {}", MessageOf(status)));
}

}  // namespace kvasir
