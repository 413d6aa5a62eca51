// StoreMembers: which storage nodes or Redis servers `--kv-remote` names, and how to connect to
// them.
//
// It is for code that makes blocking calls to each of them, such as the import of stored responses.
// Thread: a value. Its functions are for one thread at a time.
#ifndef KVASIR_STORE_STORE_MEMBERS_H_
#define KVASIR_STORE_STORE_MEMBERS_H_

#include <functional>
#include <string>

#include "store/placement.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

struct StoreMembers {
  // The option's addresses without logins, sorted and joined by commas. Empty if there are no
  // members.
  std::string name;
  // Returns the present members, which can change if they are listed in etcd.
  std::function<StoreMap()> map;
  // Returns the URL, with its login, for the address of a member.
  std::function<std::string(const std::string& address)> url_of;
  StoreAccess access;  // The password and the TLS settings.
  // Returns why `map` may be out of date; empty if it is current.
  std::function<std::string()> map_problem = [] { return ""; };
  RespPeer::Open open_peer = RespPeer::OverTcp;  // Tests replace it with a simulated network.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_STORE_MEMBERS_H_
