// BatchJob: sends the rows that have not succeeded yet, in the order of RowQueue.
//
// Each worker keeps its row until that has a result, which it appends at once. After an outage, it
// first checks that the server still has the same model. A reply from another model ends the job.
// Thread: one calls the methods. The workers are its own threads.
#ifndef KVASIR_BATCH_BATCH_JOB_H_
#define KVASIR_BATCH_BATCH_JOB_H_

#include <cstdint>
#include <deque>
#include <map>
#include <optional>
#include <set>
#include <string>
#include <string_view>
#include <thread>
#include <vector>

#include "base/mutex.h"
#include "base/status.h"
#include "batch/request_file.h"
#include "batch/result_file.h"
#include "batch/row_queue.h"
#include "batch/row_sender.h"
#include "batch/row_window.h"

namespace kvasir {

struct BatchProgress {
  uint64_t row_count = 0;
  uint64_t earlier_count = 0;  // These had succeeded before this run.
  uint64_t ended_count = 0;    // In this run, like all that follow.
  uint64_t failed_count = 0;
  uint64_t retry_count = 0;
  uint64_t prompt_tokens = 0;
  uint64_t cached_tokens = 0;
  std::vector<std::string> failures;  // Messages about the first failed rows.
  std::string outage;                 // Why the job waits for its server. Empty: it does not.
  uint64_t outage_count = 0;  // An outage lasts until all rows that it has stalled have ended.
  bool is_over = false;
};

class BatchJob {
 public:
  static constexpr uint32_t kRowsPerServer = 16, kMaxWorkers = 1024;

  // Both files must outlive it.
  BatchJob(const RequestFile& requests, ResultFile& results);
  ~BatchJob() { Stop().IgnoreError(); }

  // Waits until the server is ready, and learns what it is. Call it once, before Start.
  // kInvalidArgument: the earlier results are from another model.
  Status Prepare(const BatchServer& server) KV_EXCLUDES(mutex_);
  // Without `parallel`, kRowsPerServer rows are in flight for each server.
  Status Start(const BatchServer& server, std::optional<uint32_t> parallel) KV_EXCLUDES(mutex_);
  BatchProgress progress() const KV_EXCLUDES(mutex_);
  // Cancels the rows that run. OK if each row has a result; otherwise what ended the job, or kCancelled.
  Status Stop() KV_EXCLUDES(mutex_);

 private:
  void Work(RowSender& sender) KV_EXCLUDES(mutex_);
  Status RunRow(RowSender& sender, size_t index) KV_EXCLUDES(mutex_);
  StatusOr<RowAttempt> Try(RowSender& sender, const BatchRow& row) KV_EXCLUDES(mutex_);
  Status EnterWindow() KV_EXCLUDES(mutex_);
  Status CheckReply(RowSender& sender, const BatchRow& row, const RowResult& result)
      KV_EXCLUDES(mutex_);
  Status CheckModel(RowSender& sender, std::string_view name) KV_EXCLUDES(mutex_);
  Status Record(size_t index, const RowResult& result) KV_REQUIRES(mutex_);

  const RequestFile& requests_;
  ResultFile& results_;
  std::map<std::string, AnsweringModel>
      former_models_;  // Constant from Start on, like the next two.
  uint32_t server_count_ = 1;
  size_t max_open_groups_ = 1;
  std::deque<RowSender> senders_;
  std::vector<std::thread> workers_;

  mutable Mutex mutex_;
  CondVar stopped_;
  CondVar window_changed_;
  RowWindow window_ KV_GUARDED_BY(mutex_);
  Status ending_ KV_GUARDED_BY(mutex_);  // Workers stop once it is an error.
  RowQueue queue_ KV_GUARDED_BY(mutex_);
  std::set<size_t> stalled_rows_ KV_GUARDED_BY(mutex_);
  BatchProgress progress_ KV_GUARDED_BY(mutex_);
  std::map<std::string_view, AnsweringModel> models_ KV_GUARDED_BY(mutex_);  // By the rows' names.
  std::set<std::string_view> checked_ KV_GUARDED_BY(mutex_);  // Those names, since the last outage.
};

}  // namespace kvasir

#endif  // KVASIR_BATCH_BATCH_JOB_H_
