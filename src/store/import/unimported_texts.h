// UnimportedTexts: keeps a server from calling a stored response unknown while `--kv-remote` still
// has it.
//
// Release 0.13.0 kept responses in the Redis servers or storage nodes of that option. They now
// belong in a database, into which `kvasir import` copies them. Until that is done:
//
// - A Redis with responses to import stops the server's start, and so does a node that does not say
//   that it keeps only KV.
// - A store that has not answered since the start may be an upgraded node, which refuses to run
//   before its import. So the lookup of an unknown id fails until that store has answered.
//   Otherwise a deletion would get 404 and leave no tombstone, and the import would undo it.
//
// Thread: one at a time, which must have SIGPIPE blocked. Calls wait for the network.
#ifndef KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
#define KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_

#include <set>
#include <string>
#include <utility>
#include <vector>

#include "base/status.h"
#include "store/block_store.h"
#include "store/store_members.h"

namespace kvasir {

// The error which says that `source` must be imported first. It suggests the command
// `kvasir import <argument>`.
Status NeedsImport(const std::string& source, const std::string& argument);

class UnimportedTexts {
 public:
  explicit UnimportedTexts(StoreMembers members) : members_(std::move(members)) {}

  // Fails if a store has responses to import. A store that is down is no error.
  Status CheckAtStart();
  // Returns the stores that may have responses, each with a reason. Only if the result is empty may
  // an id be called unknown. `will_retry` is true for a store that has not answered, and false for
  // one that must be imported.
  std::vector<UnconfirmedDrop> Find();

 private:
  const StoreMembers members_;
  std::set<std::string> checked_;  // The addresses of the stores that need no import.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
