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

// The program, its tokenizer, and the buffers of steps and stores.
constexpr uint64_t kChildOverheadBytes = uint64_t{128} << 20;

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

StatusOr<uint64_t> ParentLink::Reserve(const MemoryWish& wish) {
  fixed_bytes = wish.weight_bytes + kChildOverheadBytes;
  const uint64_t left = memory_bytes - std::min(memory_bytes, fixed_bytes);
  if (left < wish.least_kv_bytes) {
    return ResourceExhausted(
        "it needs {} of memory with {} of KV, but all models together may have only {}; use a "
        "smaller "
        "type, --ctx or --kv-memory",
        ShownBytes(fixed_bytes + wish.least_kv_bytes), ShownBytes(wish.least_kv_bytes),
        ShownBytes(memory_bytes));
  }
  // A single server takes half of what is free, and these share that half.
  const uint64_t share = std::min(left / 2 / sharers, wish.most_kv_bytes);
  const uint64_t kv_bytes = std::max(share, std::min(wish.usual_kv_bytes, left));
  SendToParent(fmt::format("needs {}", fixed_bytes + kv_bytes));
  char answer = 0;
  if (::recv(kParentSocket, &answer, 1, 0) != 1) return Internal("its parent has ended");
  return kv_bytes;
}

void ParentLink::SayReady(uint64_t kv_bytes) const {
  SendToParent(fmt::format("ready {}", fixed_bytes + kv_bytes));
}

void ParentLink::SayMissed(const std::string& place) { SendToParent("missed " + place); }

void ParentLink::SayError(const Status& status) {
  SendToParent(fmt::format("error {}", MessageOf(status)));
}

}  // namespace kvasir
