// WaitingErasures: the erasures that one database has not confirmed yet.
//
// They are in memory, where each read checks them, and in local tables, for the next start. One
// that any table has counts. Only the first table is used while nothing waits, so the disks of the
// others may hang meanwhile.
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

  // `outbox` tells this database's erasures from those of others in the same tables.
  WaitingErasures(const std::vector<RecordTable::Options>& tables, std::string outbox);

  bool Add(const Erasure& erasure);  // True if it survives a restart.
  // Forgets the erasure of this name, unless it is a later one. False if a table still has it.
  bool Remove(const Record& tombstone);
  // These return nullptr if there is none. Add and Remove end the pointer's life.
  Erasure* Find(const std::string& name);
  Erasure* First();

  bool Tend(TimeUs now);  // As RecordTable::Tend.
  bool HasOtherOutboxes();

 private:
  void Load(RecordTable& table);

  std::list<RecordTable> tables_;
  const std::string outbox_;
  std::map<std::string, Erasure> erasures_;  // By name.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_
