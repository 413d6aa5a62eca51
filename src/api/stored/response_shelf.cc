#include "api/stored/response_shelf.h"

#include <atomic>
#include <chrono>
#include <utility>

#include "store/records/record_store.h"

namespace kvasir {

ResponseShelf::ResponseShelf()
    : ResponseShelf(std::make_unique<RecordStore>(RecordStore::Options())) {}

ResponseShelf::ResponseShelf(std::unique_ptr<RecordKeeper> keeper)
    : keeper_(std::move(keeper)),
      thread_([this] { return keeper_->Tend(UnixTimeUs()) ? 0 : TimeUs{1'000'000}; }) {}

void ResponseShelf::Run(const std::shared_ptr<HttpExchange>& exchange, RecordRequest request,
                        std::function<void(RecordResult)> then) {
  constexpr std::chrono::seconds kPatience{12};  // Less than a router waits for a clear.
  struct Job {
    RecordRequest request;
    std::function<void(RecordResult)> then;  // Only the strand uses it.
    std::atomic<bool> ended{false};

    void End(RecordResult result) {
      if (!ended.exchange(true)) std::exchange(then, nullptr)(std::move(result));
    }
  };
  auto job = std::make_shared<Job>();
  job->request = std::move(request);
  job->then = std::move(then);
  exchange->OnDeadline(kPatience, [job] {
    job->End({.failures = {{"", "the store of responses does not answer", /*will_retry=*/false}}});
  });
  thread_.Post([this, exchange, job] {
    if (job->ended.load()) return;
    exchange->Post(
        [job, result = keeper_->Run(std::exchange(job->request, {}), UnixTimeUs())]() mutable {
          job->End(std::move(result));
        });
  });
}

void ResponseShelf::Close() {
  thread_.Post([this] { keeper_->Flush(UnixTimeUs()); });
  thread_.Stop();
}

}  // namespace kvasir
