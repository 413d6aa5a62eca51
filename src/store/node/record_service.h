// RecordService: a storage node's answers to the REC commands of store/node/node_protocol.h.
// Thread: one. Calls wait for the disk.
#ifndef KVASIR_STORE_NODE_RECORD_SERVICE_H_
#define KVASIR_STORE_NODE_RECORD_SERVICE_H_

#include <string>
#include <string_view>

#include "store/records/record_table.h"

namespace kvasir {

class RecordService {
 public:
  explicit RecordService(RecordTable& table) : table_(table) {}

  static bool Knows(std::string_view command) {
    return command == "REC.TEXT" || command == "REC.TOMBSTONE" || command == "REC.MERGE" ||
           command == "REC.HAS" || command == "REC.ROOM";
  }
  // Returns the encoded reply. REQUIRES: Knows(command).
  std::string Answer(const std::string& command, const std::string& argument);
  // Does a bounded amount of background work, and returns the pause until its next call.
  TimeUs Tend();

  RecordTable& table() { return table_; }

 private:
  StatusOr<std::string> Has(const Record& record);
  StatusOr<std::string> Run(const std::string& command, const std::string& argument);

  RecordTable& table_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_RECORD_SERVICE_H_
