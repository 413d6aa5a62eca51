// UnimportedTexts: keeps a server from calling a response unknown while `--kv-remote` still has it.
//
// A Redis can be searched, so one that awaits its import stops the start. A node of 0.13.0 cannot, so
// it is asked for each unknown id until it is upgraded. A store that has not answered since the start
// may be a node that refuses to run before its import, so no id counts as unknown beside it.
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

// The refusal to run beside such a source. `argument` stands for it on the command line.
Status NeedsImport(const std::string& source, const std::string& argument);

class UnimportedTexts {
 public:
  UnimportedTexts(StoreMembers members, const std::optional<BlockCodec::Key>& key)
      : members_(std::move(members)), codec_(key) {}

  Status CheckAtStart();  // A store that is down is no error.
  // The stores that may have one of the ids of a lookup, from after `cleared_at`. Those that
  // have not answered have `will_retry`.
  std::vector<UnconfirmedDrop> Find(const RecordRequest& lookup, TimeUs cleared_at);

 private:
  bool NodeHasText(RespPeer& node, const RecordRequest& lookup, TimeUs cleared_at) const;

  const StoreMembers members_;
  const RecordCodec codec_;
  std::set<std::string> checked_;  // The addresses of the stores that need no import.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
