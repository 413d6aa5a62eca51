// UnimportedTexts: keeps a server from calling a response unknown while `--kv-remote` still has it.
//
// A Redis can be searched, so one that awaits its import stops the start. A node of 0.13.0 cannot, so
// it is asked for each unknown id until it is upgraded. So is a store that was down at the start.
// Thread: one at a time, which must have SIGPIPE blocked. Calls wait for the network.
#ifndef KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
#define KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_

#include <map>
#include <memory>
#include <optional>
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
  // The stores that may have one of the ids of a lookup, from after `cleared_at`.
  std::vector<UnconfirmedDrop> Find(const RecordRequest& lookup, TimeUs cleared_at);

 private:
  bool NodeHasText(RespPeer& node, const RecordRequest& lookup, TimeUs cleared_at) const;

  std::optional<StoreMembers> members_;  // Until their map is known.
  const RecordCodec codec_;
  std::map<std::string, std::shared_ptr<RespPeer>> unchecked_;  // By address.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_IMPORT_UNIMPORTED_TEXTS_H_
