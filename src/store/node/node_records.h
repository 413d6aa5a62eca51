// NodeRecords: answers a storage node's REC commands on a thread of its own, so that KV never waits for them.
// Thread: any.
#ifndef KVASIR_STORE_NODE_NODE_RECORDS_H_
#define KVASIR_STORE_NODE_NODE_RECORDS_H_

#include <atomic>
#include <functional>
#include <memory>
#include <string>

#include "base/replaceable.h"
#include "io/job_thread.h"
#include "store/node/record_service.h"

namespace kvasir {

class NodeRecords {
 public:
  struct Answer {
    std::atomic<bool> ready{false};
    std::string resp;  // Read it only when it is ready.
  };

  // Each answer signals the eventfd `wake`, which must outlive this object.
  NodeRecords(RecordTable::Options table, const RecordService::Options& service, int wake);

  // While the disk hangs, the answer is an error, so that servers use the other copies at once.
  // REQUIRES: RecordService::Knows(command).
  std::shared_ptr<const Answer> Begin(std::string command, std::string argument);
  // Runs `job` on the table's thread, and waits for it.
  void With(const std::function<void(RecordService&)>& job);
  RecordNumbers numbers() const { return numbers_.get(); }

 private:
  const int wake_;
  RecordTable table_;
  RecordService service_;
  Replaceable<RecordNumbers> numbers_;
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_STORE_NODE_NODE_RECORDS_H_
