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
  // The strand must release the exchange, because its destructor may call OnEnd.
  thread_.Post([this, held = exchange, job]() mutable {
    RecordResult result;
    if (!job->ended.load()) result = keeper_->Run(std::exchange(job->request, {}), UnixTimeUs());
    HttpExchange* const to = held.get();
    to->Post([held = std::move(held), job, result = std::move(result)]() mutable {
      job->End(std::move(result));
    });
  });
}

void ResponseShelf::Close() {
  thread_.Post([this] { keeper_->Flush(UnixTimeUs()); });
  thread_.Stop();
}

}  // namespace kvasir
