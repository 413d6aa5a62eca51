// WaitingErasures: the erasures of stored responses that a PostgreSQL database has not confirmed
// yet.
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
    Record tombstone;                           // Its stamp follows this machine's clock.
    std::optional<TimeUs> database_stamp = {};  // The same moment on the database's clock.
  };

  // `outbox` is an id of the database. It tells its erasures from those for others in the same
  // tables.
  WaitingErasures(const std::vector<RecordTable::Options>& tables, std::string outbox);

  bool Add(const Erasure& erasure);  // True if it survives a restart.
  // Forgets the erasure of this name, unless it is a later one. False if a table still has it.
  bool Remove(const Record& tombstone);
  // These return nullptr if there is none. Add and Remove invalidate the pointer.
  Erasure* Find(const std::string& name);
  Erasure* First();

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
