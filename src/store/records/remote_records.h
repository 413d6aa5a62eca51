// RemoteRecords: the records on all storage nodes or Redis servers of `--kv-remote`.
//
// A text goes to its first owners that take it (store/placement.h), and a tombstone to every member.
// Every member is asked, so a record is found however the map has changed. A member that leaves the
// map may only be restarting, and is missed for ten minutes, unless it has left a note (node_notes.h).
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
#include "store/records/record_commands.h"

namespace kvasir {

class RemoteRecords {
 public:
  struct Options {
    std::string name;  // The option's value without logins. Empty: there is no remote store.
    std::function<StoreMap()> map;  // The current one.
    std::function<std::string(const std::string& address)> url_of;
    StoreAccess access;
    std::function<std::string()> map_problem = [] { return ""; };
    RespPeer::Open open_peer = RespPeer::OverTcp;
  };
  struct Found {
    std::vector<Record> records;       // One for each copy.
    std::vector<std::string> holders;  // Their addresses.
    std::vector<UnconfirmedDrop> failures;
    size_t possible_copies = 0;  // How many a text can have now.
  };
  struct Merged {
    bool complete = false;  // Sending it again would add nothing.
    size_t copies = 0;
    TimeUs survivor = 0;                    // As from RecordTable::Merge.
    std::vector<UnconfirmedDrop> failures;  // Only members of the current map.
  };
  // A tombstone on its way to all members.
  struct Delivery {
    std::map<std::string, RemoteSweep> sweeps;  // By address.
    Merged result;
  };

  explicit RemoteRecords(Options options) : options_(std::move(options)) {}

  Found Find(const RecordQuery& query, TimeUs now);
  // Asks every member whether it keeps texts (record_commands.h), and sets `refusal`. Returns the
  // errors of the members that have not confirmed it, by address.
  std::map<std::string, std::string> CheckMembers(TimeUs now);
  // Why the members get no texts, as of the last check. Empty if they do, or if none has answered yet.
  const std::string& refusal() const { return refusal_; }
  bool has_verdict() const { return has_verdict_; }  // A member has answered a check.
  // Sends a text to the `preferred` members, and then to its owners, until it has all copies. It begins
  // with CheckMembers, because Redis can be reconfigured at any time. After a refusal, it sends nothing.
  Merged Store(const Record& text, const std::vector<std::string>& preferred, TimeUs now);
  void Replace(const Record& text, const std::string& address, TimeUs now);
  std::vector<UnconfirmedDrop> Renew(const std::vector<std::string>& names, TimeUs expires_at,
                                     TimeUs now);
  // Takes one short step. Once it returns false, the delivery has its result.
  bool Deliver(const Record& tombstone, TimeUs now, Delivery* delivery);
  // True only if every member says that it holds no key, not even of KV.
  bool IsEmpty(TimeUs now);
  // What is wrong with the map, or with a member in force; empty if nothing is. It asks the members
  // only if one has failed.
  std::string FindProblem(TimeUs now);
  bool has_etcd() const { return has_etcd_; }

 private:
  struct Member {
    std::unique_ptr<RespPeer> peer;
    TimeUs missed_until = 0;  // kNever while it is in force.
    uint64_t last_epoch = 0;  // The latest known map in which it was in force.
    bool has_note = false;    // As of the last Find.
    // The expiries of the texts that were lately read from Redis, so that a renewal need not read them.
    std::map<std::string, TimeUs> expiries = {};

    void NoteRead(const Record& record);
    bool is_in_force() const { return missed_until == kNever; }
    bool IsMissed(TimeUs now) const { return is_in_force() || (now < missed_until && !has_note); }
  };

  std::vector<UnconfirmedDrop> FollowMap(TimeUs now);
  void ReadNotes(const std::vector<Record>& records);
  bool has_old_map() const { return map_.epoch < nodes_epoch_; }

  const Options options_;
  const bool has_etcd_ = options_.name.starts_with("etcd");
  StoreMap map_;
  uint64_t nodes_epoch_ = 0;  // The latest reply to REC.EPOCH.
  std::string problem_;
  std::string refusal_;
  bool has_verdict_ = false;
  std::string erasure_problem_;  // Why the last tombstone was refused, until a write succeeds.
  std::map<std::string, Member> members_;  // By address.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_RECORDS_REMOTE_RECORDS_H_
