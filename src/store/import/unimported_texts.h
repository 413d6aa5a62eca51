// UnimportedTexts: keeps a server from calling a stored response unknown while `--kv-remote` still
// has it.
//
// Release 0.13.0 kept responses in the Redis servers or storage nodes of that option. They now
// belong in a database, into which `kvasir import` copies them. Until that is done:
//
// - A Redis can be listed, so one with responses to import stops the server's start.
// - A node of 0.13.0 cannot be listed, so it is asked for each unknown id until it is upgraded.
// - A store that has not answered since the start may be an upgraded node, which refuses to run
//   before its import. So the lookup of an unknown id fails until that store has answered.
//
// Thread: one at a time, which must have SIGPIPE blocked. Calls wait for the network.
#ifndef KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
#define KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_

#include <optional>
#include <set>
#include <string>
#include <utility>
#include <vector>

#include "store/records/record_codec.h"
#include "store/store_members.h"

namespace kvasir {

// The error which says that `source` must be imported first. It suggests the command
// `kvasir import <argument>`.
Status NeedsImport(const std::string& source, const std::string& argument);

class UnimportedTexts {
 public:
  // `key` is the store key, from which the names of the responses are derived.
  UnimportedTexts(StoreMembers members, const std::optional<BlockCodec::Key>& key)
      : members_(std::move(members)), codec_(key) {}

  // Fails if a store has responses to import. A store that is down is no error.
  Status CheckAtStart();
  // Returns the stores that may have one of the responses `lookup.ids`, each with a reason. Only if
  // the result is empty may the ids be called unknown. Responses up to `cleared_at`, the Unix time
  // of the client's last clear, do not count. `will_retry` is true for a store that has not
  // answered, and false for one that must be imported.
  std::vector<UnconfirmedDrop> Find(const RecordRequest& lookup, TimeUs cleared_at);

 private:
  bool NodeHasText(RespPeer& node, const RecordRequest& lookup, TimeUs cleared_at) const;

  const StoreMembers members_;
  const RecordCodec codec_;
  std::set<std::string> checked_;  // The addresses of the stores that need no import.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
