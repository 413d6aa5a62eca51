// WaitingErasures: the erasures of stored responses that a PostgreSQL database has not finished
// yet, because it is unreachable or because they take several steps.
//
// Each erasure is a tombstone (store/records/record.h). They are kept in memory, where each read
// checks them. They are also written to local SQLite tables in several folders, so that they
// survive a restart if any of those tables does. While no erasure waits, only the first table is
// used, so a hang of the other tables' disks does no harm then.
// Thread: one at a time; calls wait for the disk.
#ifndef KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_
#define KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_

#include <list>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "store/records/record_table.h"

namespace kvasir {

class WaitingErasures {
 public:
  struct Erasure {
    Record tombstone;  // Its stamp follows this machine's clock.
    // The same moment on the database's clock; nullopt until the caller has asked the database.
    std::optional<TimeUs> database_stamp = {};
  };

  // Loads the erasures that wait in `tables`. Erasures for several PostgreSQL databases may share
  // those tables, so each has a label. `outbox` is the label of this database, and is not empty.
  WaitingErasures(const std::vector<RecordTable::Options>& tables, std::string outbox);

  // If two erasures have the same name, keeps the later one. Returns true if a table has saved it
  // for a restart. Otherwise it waits only in memory, or is dropped if too many wait there.
  bool Add(const Erasure& erasure);
  // Forgets the erasure with the name of `tombstone`, unless its stamp is later. False if a table
  // could not be updated, so that the erasure may be loaded again.
  bool Remove(const Record& tombstone);
  // These return nullptr if there is none. Add and Remove invalidate the pointer.
  Erasure* Find(const std::string& name);
  Erasure* First();  // By name, and not by age.

  // Does the tables' background work. Call it every second, and at once if it returns true.
  bool Tend(TimeUs now);
  // Whether the tables have erasures that wait for another database.
  bool HasOtherOutboxes();

 private:
  void Load(RecordTable& table);

  std::list<RecordTable> tables_;
  const std::string outbox_;
  std::map<std::string, Erasure> erasures_;  // By name.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_
