// ResponseShelf: gives the HTTP workers, which must not wait, access to the keeper of stored responses.
// Clients are served in turns, a step at a time, so one clear delays no other client.
// Thread: any. The keeper runs on a thread of its own.
#ifndef KVASIR_API_STORED_RESPONSE_SHELF_H_
#define KVASIR_API_STORED_RESPONSE_SHELF_H_

#include <atomic>
#include <cstdint>
#include <deque>
#include <functional>
#include <map>
#include <memory>
#include <string>

#include "base/replaceable.h"
#include "http/server.h"
#include "io/job_thread.h"
#include "store/records/record_keeper.h"

namespace kvasir {

class ResponseShelf {
 public:
  ResponseShelf();  // Keeps responses in memory.
  explicit ResponseShelf(std::unique_ptr<RecordKeeper> keeper);
  ~ResponseShelf() { Close(); }

  // Calls `then` once, later, on the exchange's strand: with a failure if the keeper hangs. The
  // failure promises a retry only if the keeper has saved the erasure. Once it has hung for as long
  // as a caller waits, only erasures are queued, and other requests fail at once. Replaces the exchange's
  // OnDeadline. REQUIRES: called on that strand.
  void Run(const std::shared_ptr<HttpExchange>& exchange, RecordRequest request,
           std::function<void(RecordResult)> then);
  // Runs a request whose result is not needed, before the later ones of the same client.
  void Post(RecordRequest request);
  // Completes all requests and saves what is left. Later requests time out.
  void Close();

  // While the result lives, a response may still be put, so a draining server waits.
  std::shared_ptr<const void> Announce() const { return announced_; }
  bool awaits_responses() const { return announced_.use_count() > 1; }

  // Counts the responses that could not be stored.
  void CountUnsaved() { ++unsaved_count_; }
  uint64_t unsaved_count() const { return unsaved_count_.load(); }

  RecordNumbers numbers() const;  // A keeper that hangs shows as their problem.

 private:
  struct Job {
    std::function<RecordResult(TimeUs now)> step;
    std::function<void(RecordResult)> end;
    // Called between two steps.
    std::function<void(const RecordResult&)> on_pause = [](const RecordResult&) {};
  };

  void Queue(const std::string& owner, Job job);
  void TakeTurn(const std::string& owner);

  std::atomic<uint64_t> unsaved_count_{0};
  const std::shared_ptr<const void> announced_ = std::make_shared<char>();
  const std::unique_ptr<RecordKeeper> keeper_;
  Replaceable<RecordNumbers> numbers_;
  // By owner; only the thread uses them. One call of TakeTurn is posted for each queue.
  std::map<std::string, std::deque<Job>> queues_;
  JobThread thread_;
};

}  // namespace kvasir

#endif  // KVASIR_API_STORED_RESPONSE_SHELF_H_
