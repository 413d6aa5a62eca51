// LoadRun: sends a plan to one server and collects what came back; each conversation under way has
// a thread.
//
// Closed loop: `concurrency` conversations are always under way, and a request is due when the one
// before it has ended. Open loop: conversations start at the plan's times, however slow the server
// is. A request that has to wait for a free thread counts from its planned time, so that the
// latencies show the whole effect of a stall.
#ifndef KVASIR_APP_BENCH_LOAD_RUN_H_
#define KVASIR_APP_BENCH_LOAD_RUN_H_

#include <cstdint>
#include <map>
#include <optional>
#include <string>
#include <thread>
#include <vector>

#include "base/mutex.h"
#include "bench/load_client.h"
#include "bench/load_plan.h"
#include "bench/report.h"

namespace kvasir {

struct LoadPace {
  bool open = false;
  uint32_t concurrency = 8;  // In an open loop: the limit.
  float duration_s = 0.0f;   // No conversation begins after it; 0: no limit.
};

struct LoadResult {
  std::vector<LoadRecord> records;  // In the order in which the requests ended.
  double wall_s = 0.0;              // Until the end of the last request.
  uint64_t not_asked = 0;           // Turns left out because an earlier turn failed.
  bool interrupted = false;         // By Ctrl-C. The records lack the requests under way.
};

// The results of one or several rounds together.
struct LoadSummary {
  struct Error {
    uint64_t count = 0;
    std::string example;  // The first message.
  };
  uint64_t requests = 0;
  uint64_t succeeded = 0;
  uint64_t not_asked = 0;
  double wall_s = 0.0;                  // The sum of all rounds.
  std::map<std::string, Error> errors;  // By kind.

  // Only successful requests count here.
  uint64_t prompt_tokens = 0;  // Where the server reported them, as for cached tokens.
  uint64_t cached_tokens = 0;
  uint64_t output_tokens = 0;
  uint64_t with_usage = 0;    // Requests with reported token counts.
  uint64_t with_cached = 0;   // Requests with a reported number of cached tokens.
  uint64_t ideal_tokens = 0;  // These two as in LoadRecord.
  uint64_t ideal_reused_tokens = 0;
  uint64_t retries = 0;
  Distribution first_token;  // Milliseconds from the intended start.
  Distribution gap;          // Milliseconds between neighbouring pieces of text.
  Distribution latency;      // Milliseconds from the intended start to the last byte.

  double PerSecond(uint64_t count) const {
    return wall_s > 0.0 ? static_cast<double>(count) / wall_s : 0.0;
  }
};
LoadSummary Summarise(const std::vector<LoadResult>& rounds);

// A request as an entry of a list in a report.
ReportFields FieldsOf(const LoadRecord& record);

class LoadRun {
 public:
  // `label` begins the progress line, which appears only if standard error is a terminal.
  LoadRun(LoadTarget target, LoadPlan plan, LoadPace pace, std::string label);

  // Call it once.
  LoadResult Run() KV_EXCLUDES(mutex_);

 private:
  void Work() KV_EXCLUDES(mutex_);
  // Waits until the next conversation is due. nullopt: none may begin any more.
  std::optional<Conversation> Take() KV_EXCLUDES(mutex_);
  // False if the server could not be reached.
  bool Converse(LoadClient& client, const Conversation& conversation) KV_EXCLUDES(mutex_);
  // Sends the request again while the server is away, as agents do.
  LoadRecord AskPatiently(LoadClient& client, const LoadRequest& request, double intended_s,
                          std::string* answer) const;
  void SpawnIfNeeded() KV_REQUIRES(mutex_);
  void DrawProgress() KV_REQUIRES(mutex_);
  double Now() const;

  const LoadTarget target_;
  const LoadPace pace_;
  const std::string label_;
  const bool draws_;
  double epoch_s_ = 0.0;

  Mutex mutex_;
  CondVar changed_;   // Wakes workers: awaits_start_ or ending_ has changed.
  CondVar finished_;  // Wakes Run: a worker has ended.
  LoadPlan plan_ KV_GUARDED_BY(mutex_);
  std::vector<std::thread> threads_ KV_GUARDED_BY(mutex_);
  std::vector<LoadClient*> clients_ KV_GUARDED_BY(mutex_);  // One for each running thread.
  bool awaits_start_ KV_GUARDED_BY(mutex_) = false;  // A worker waits for the start of the next
      // conversation; idle ones wait for that worker.
  bool ending_ KV_GUARDED_BY(mutex_) = false;
  uint32_t idle_ KV_GUARDED_BY(mutex_) = 0;
  uint32_t working_ KV_GUARDED_BY(mutex_) = 0;  // Threads that have not ended.
  uint32_t asking_ KV_GUARDED_BY(mutex_) = 0;   // Conversations under way.
  uint64_t failed_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t tokens_ KV_GUARDED_BY(mutex_) = 0;
  LoadResult result_ KV_GUARDED_BY(mutex_);
};

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_LOAD_RUN_H_
