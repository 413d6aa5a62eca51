// NodeRecords: answers a storage node's REC commands on a thread of its own, so that KV never waits for them.
// Thread: any.
#ifndef KVASIR_STORE_NODE_NODE_RECORDS_H_
#define KVASIR_STORE_NODE_NODE_RECORDS_H_

#include <atomic>
#include <functional>
#include <memory>
#include <string>
#include <string_view>

#include "io/job_thread.h"
#include "store/records/record_table.h"

namespace kvasir {

class NodeRecords {
 public:
  struct Answer {
    std::atomic<bool> ready{false};
    std::string resp;  // Read it only when it is ready.
  };

  // Each answer signals the eventfd `wake`, which must outlive this object.
  NodeRecords(RecordTable::Options options, int wake);

  static bool Knows(std::string_view command) {
    return command == "REC.TEXT" || command == "REC.TOMBSTONE" || command == "REC.MERGE" ||
           command == "REC.HAS" || command == "REC.ROOM";
  }
  // REQUIRES: Knows(command).
  std::shared_ptr<const Answer> Begin(std::string command, std::string argument);
  // Runs `job` on the table's thread, and waits for it.
  void With(const std::function<void(RecordTable&)>& job);

 private:
  StatusOr<std::string> Has(const Record& record);
  StatusOr<std::string> Run(const std::string& command, const std::string& argument);

  const int wake_;
  RecordTable table_;
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_RECORDS_H_
