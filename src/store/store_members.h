// StoreMembers: how blocking calls reach the storage nodes or Redis servers of `--kv-remote`.
// Thread: a value. Its functions are for one thread at a time.
#ifndef KVASIR_STORE_STORE_MEMBERS_H_
#define KVASIR_STORE_STORE_MEMBERS_H_

#include <functional>
#include <string>

#include "store/placement.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

struct StoreMembers {
  std::string name;               // The option's addresses, sorted and without logins.
  std::function<StoreMap()> map;  // The current one.
  std::function<std::string(const std::string& address)> url_of;
  StoreAccess access;
  std::function<std::string()> map_problem = [] { return ""; };
  RespPeer::Open open_peer = RespPeer::OverTcp;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_STORE_MEMBERS_H_
