// RemoteRecords: the records on all storage nodes or Redis servers of `--kv-remote`.
//
// A text goes to its first owners that take it (store/placement.h), and a tombstone to every member.
// Every member is asked, so a record is found however the map has changed. A member that leaves the
// map may only be restarting, and is missed for ten minutes.
// Thread: one, which must have SIGPIPE blocked. Calls wait for the network.
#ifndef KVASIR_STORE_RECORDS_REMOTE_RECORDS_H_
#define KVASIR_STORE_RECORDS_REMOTE_RECORDS_H_

#include <functional>
#include <map>
#include <memory>
#include <string>
#include <utility>
#include <vector>

#include "store/block_store.h"
#include "store/placement.h"
#include "store/records/record.h"
#include "store/redis/resp_peer.h"

namespace kvasir {

class RemoteRecords {
 public:
  struct Options {
    std::string name;  // The option's value without logins. Empty: there is no remote store.
    std::function<StoreMap()> map;  // The current one.
    std::function<std::string(const std::string& address)> url_of;
    StoreAccess access;
    RespPeer::Open open_peer = RespPeer::OverTcp;
  };
  struct Found {
    std::vector<Record> records;  // One for each copy.
    std::vector<UnconfirmedDrop> failures;
    size_t possible_copies = 0;  // How many a text can have now.
  };
  struct Merged {
    bool complete = false;  // Sending it again would add nothing.
    size_t copies = 0;
    TimeUs survivor = 0;                    // As from RecordTable::Merge.
    std::vector<UnconfirmedDrop> failures;  // Only members of the current map.
  };

  explicit RemoteRecords(Options options) : options_(std::move(options)) {}

  Found Find(const RecordQuery& query, TimeUs now);
  Merged Merge(const Record& record, TimeUs now);
  // True only if every member says that it holds no key, not even of KV.
  bool IsEmpty(TimeUs now);

 private:
  struct Member {
    std::unique_ptr<RespPeer> peer;
    TimeUs missed_until = 0;  // kNever while it is in force.
  };

  std::vector<UnconfirmedDrop> FollowMap(TimeUs now);

  const Options options_;
  StoreMap map_;
  std::map<std::string, Member> members_;  // By address.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_REMOTE_RECORDS_H_
