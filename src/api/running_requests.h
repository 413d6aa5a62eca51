// RunningRequests: the requests that the engine has or will get, and how far each has come.
//
// GET /v1/requests lists them, and the log reports long prefills. Times are on the caller's clock.
// Thread: any.
#ifndef KVASIR_API_RUNNING_REQUESTS_H_
#define KVASIR_API_RUNNING_REQUESTS_H_

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "base/clock.h"
#include "base/json.h"
#include "base/mutex.h"
#include "request/request.h"

namespace kvasir {

class RunningRequest {
 public:
  struct Origin {
    std::string id;
    std::string path;
    std::string model;
    uint32_t tenant = 0;
    std::string client;  // RouterClient::id.
    TimeUs received_at = 0;
    uint64_t prompt_tokens = 0;  // Summed over its prompts.
    std::string key_name = {};
  };
  RunningRequest(Origin origin, size_t prompt_count)
      : origin_(std::move(origin)), prompts_(prompt_count), reasons_(prompt_count) {}

  const Origin& origin() const { return origin_; }
  // The engine has this prompt, and says here why it waits.
  void Watch(size_t prompt, std::weak_ptr<const std::atomic<WaitReason>> reason)
      KV_EXCLUDES(mutex_);
  void NotePrefill(size_t prompt, const PromptProgress& progress, TimeUs now) KV_EXCLUDES(mutex_);
  // A token has followed this prompt, and the request has so many in all.
  void NoteGenerated(size_t prompt, uint64_t tokens) KV_EXCLUDES(mutex_);
  // Its entry in GET /v1/requests.
  Json Entry(TimeUs now) const KV_EXCLUDES(mutex_);
  // True five seconds after its prefill has begun, and then once in ten seconds.
  bool TakeLogTurn(TimeUs now) KV_EXCLUDES(mutex_);

 private:
  WaitReason WaitsFor() const KV_REQUIRES(mutex_);

  const Origin origin_;
  mutable Mutex mutex_;
  std::vector<PromptProgress> prompts_ KV_GUARDED_BY(mutex_);
  std::vector<std::weak_ptr<const std::atomic<WaitReason>>> reasons_ KV_GUARDED_BY(mutex_);
  std::optional<TimeUs> began_at_ KV_GUARDED_BY(mutex_);
  TimeUs noted_at_ KV_GUARDED_BY(mutex_) = 0;
  TimeUs log_at_ KV_GUARDED_BY(mutex_) = kNever;
  uint64_t generated_tokens_ KV_GUARDED_BY(mutex_) = 0;
};

class RunningRequests {
 public:
  // Lists the request for as long as the result lives.
  std::shared_ptr<RunningRequest> Add(RunningRequest::Origin origin, size_t prompt_count)
      KV_EXCLUDES(mutex_);
  // An array with the entries of one client of one key, the oldest first. nullopt stands for all, and
  // each entry then names its key.
  Json Entries(std::optional<uint32_t> tenant, const std::optional<std::string>& client,
               TimeUs now) const KV_EXCLUDES(mutex_);
  // The messages about long prefills that are due.
  std::vector<std::string> TakeLogLines(TimeUs now) KV_EXCLUDES(mutex_);

 private:
  std::vector<std::shared_ptr<RunningRequest>> Live() const KV_EXCLUDES(mutex_);

  mutable Mutex mutex_;
  std::vector<std::weak_ptr<RunningRequest>> requests_ KV_GUARDED_BY(mutex_);
};

// An entry's progress in words. The entry may come from another server, and be any JSON.
std::string DescribeProgress(const Json& entry);

}  // namespace kvasir

#endif  // KVASIR_API_RUNNING_REQUESTS_H_
