// The rule that no process lets other machines in by mistake: beyond loopback, it needs a secret.
// Thread: any.
#ifndef KVASIR_SERVER_FLAGS_LISTEN_ACCESS_H_
#define KVASIR_SERVER_FLAGS_LISTEN_ACCESS_H_

#include <cstdint>
#include <string>

#include "base/status.h"

namespace kvasir {

enum class ListenerKind : uint8_t { kServer, kRouter, kNode, kGateway, kStage };

// Whether only this machine can reach all addresses of `host`. False if the name does not resolve.
bool IsLoopbackHost(const std::string& host);

// An error if other machines could connect to `host` unchecked. `has_secret`: clients need a key or a
// password. `is_open`: --open is given. Call it before anything is downloaded or any port is opened.
Status CheckListenAccess(ListenerKind kind, const std::string& host, bool has_secret, bool is_open);

}  // namespace kvasir

#endif  // KVASIR_SERVER_FLAGS_LISTEN_ACCESS_H_
