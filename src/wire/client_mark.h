// Keeps the KV of clients with different API keys apart on engines that would mix it. An engine is
// an inference server behind the router, such as Kvasir or vLLM.
//
// A Kvasir server has one cache for each key that it checks. That is enough if a client's key reaches
// such a server unchanged. In all other cases the router replaces the request's `cache_salt` by a
// "mark", which is a hash of the client's key and that salt. An engine uses the salt to subdivide the
// cache of the key that it sees, so a mark gives no access to the cache of another key.
// Thread: pure functions.
#ifndef KVASIR_WIRE_CLIENT_MARK_H_
#define KVASIR_WIRE_CLIENT_MARK_H_

#include <string>
#include <string_view>

namespace kvasir {

// Returns the mark of a client. `key` is its API key, or the key's id= if it has one. The mark can only
// be computed with `key`, and does not reveal it. The hashes of stored KV blocks depend on it, so it
// must stay the same in all releases.
std::string ClientMark(std::string_view key, std::string_view cache_salt);

// How the router and one engine treat keys.
struct KeyArrangement {
  bool router_checks_keys = false;
  // The key that the router sends to this engine. If it is empty, the router passes on the client's.
  std::string_view engine_key;
  bool engine_checks_keys = false;
  // The engine keeps the KV of different keys apart by itself, as a Kvasir server that checks keys
  // does.
  bool engine_has_cache_for_each_key = false;

  // Whether different keys mean different clients. Keys that are not checked anywhere mean nothing:
  // most programs send one even to a server that needs none.
  bool TellsClientsApart() const;
  // Whether requests with this key need a mark to keep their KV apart on this engine.
  bool NeedsMark(std::string_view client_key) const;
};

}  // namespace kvasir

#endif  // KVASIR_WIRE_CLIENT_MARK_H_
