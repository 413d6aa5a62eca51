// WaitingErasures: the erasures that one database has not confirmed yet.
//
// They are in memory, where each read checks them, and in a local table, for the next start.
// Thread: one at a time; calls wait for the disk.
#ifndef KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_
#define KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_

#include <map>
#include <optional>
#include <string>
#include <utility>

#include "store/records/record_table.h"

namespace kvasir {

class WaitingErasures {
 public:
  struct Erasure {
    Record tombstone;                           // Its stamp follows this machine's clock.
    std::optional<TimeUs> database_stamp = {};  // The same moment on the database's clock.
  };

  // `outbox` tells this database's erasures from those of others in the same table.
  WaitingErasures(RecordTable::Options table, std::string outbox)
      : is_on_disk_(!table.folder.path.empty()),
        table_(std::move(table)),
        outbox_(std::move(outbox)) {
    Load();
  }

  bool Add(const Erasure& erasure);  // True if it survives a restart.
  // Forgets the erasure of this name, unless it is a later one. False if the table still has it.
  bool Remove(const Record& tombstone);
  // These return nullptr if there is none. Add and Remove end the pointer's life.
  Erasure* Find(const std::string& name);
  Erasure* First();

  bool Tend(TimeUs now);  // As RecordTable::Tend.
  bool HasOtherOutboxes();

 private:
  void Load();

  const bool is_on_disk_;
  RecordTable table_;
  const std::string outbox_;
  std::map<std::string, Erasure> erasures_;  // By name.
};

}  // namespace kvasir

#endif  // KVASIR_STORE_POSTGRES_WAITING_ERASURES_H_
