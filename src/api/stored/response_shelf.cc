#include "api/stored/response_shelf.h"

#include <atomic>
#include <chrono>
#include <utility>

#include "store/records/record_store.h"

namespace kvasir {

ResponseShelf::ResponseShelf()
    : ResponseShelf(std::make_unique<RecordStore>(RecordStore::Options())) {}

ResponseShelf::ResponseShelf(std::unique_ptr<RecordKeeper> keeper)
    : keeper_(std::move(keeper)), thread_([this] {
        const bool has_more = keeper_->Tend(UnixTimeUs());
        numbers_.Set(keeper_->numbers());
        return has_more ? 1'000 : TimeUs{1'000'000};
      }) {}

void ResponseShelf::Run(const std::shared_ptr<HttpExchange>& exchange, RecordRequest request,
                        std::function<void(RecordResult)> then) {
  constexpr std::chrono::seconds kPatience{12};  // Less than a router waits for a clear.
  struct Caller {
    RecordRequest request;
    std::function<void(RecordResult)> then;  // Only the strand uses it.
    std::atomic<bool> ended{false};

    void End(RecordResult result) {
      if (!ended.exchange(true)) std::exchange(then, nullptr)(std::move(result));
    }
  };
  // An erasure runs even if its caller has given up.
  const bool must_run =
      request.kind != RecordRequest::Kind::kGet && request.kind != RecordRequest::Kind::kPut;
  const std::string owner = request.owner;
  auto caller = std::make_shared<Caller>();
  caller->request = std::move(request);
  caller->then = std::move(then);
  exchange->OnDeadline(kPatience, [caller, must_run] {
    caller->End(
        {.failures = {{"", "the store of responses does not answer", /*will_retry=*/must_run}}});
  });
  Job job;
  job.step = [this, caller, must_run](TimeUs now) {
    return caller->ended.load() && !must_run
               ? RecordResult()
               : keeper_->Run(std::exchange(caller->request, {}), now);
  };
  // The strand must release the exchange, because its destructor may call OnEnd.
  job.end = [held = exchange, caller](RecordResult result) mutable {
    HttpExchange* const to = held.get();
    to->Post([held = std::move(held), caller, result = std::move(result)]() mutable {
      caller->End(std::move(result));
    });
  };
  Queue(owner, std::move(job));
}

void ResponseShelf::Post(RecordRequest request) {
  const std::string owner = request.owner;
  Queue(owner, {std::bind_front(&RecordKeeper::Run, keeper_.get(), std::move(request)),
                [](const RecordResult&) {}});
}

void ResponseShelf::Queue(const std::string& owner, Job job) {
  thread_.Post([this, owner, job = std::move(job)]() mutable {
    queues_[owner].push_back(std::move(job));
    if (queues_[owner].size() == 1) thread_.Post([this, owner] { TakeTurn(owner); });
  });
}

void ResponseShelf::TakeTurn(const std::string& owner) {
  const auto queue = queues_.find(owner);
  if (queue == queues_.end()) return;  // Close has emptied it.
  Job job = std::move(queue->second.front());
  queue->second.pop_front();
  RecordResult result = job.step(UnixTimeUs());
  numbers_.Set(keeper_->numbers());
  if (result.resume != nullptr) {
    queue->second.push_back({std::move(result.resume), std::move(job.end)});
  } else {
    result.is_shared |= keeper_->is_shared();
    job.end(std::move(result));
  }
  if (queue->second.empty()) {
    queues_.erase(queue);
  } else {
    thread_.Post([this, owner] { TakeTurn(owner); });
  }
}

void ResponseShelf::Close() {
  thread_.Post([this] {
    while (!queues_.empty()) TakeTurn(std::string(queues_.begin()->first));
    keeper_->Flush(UnixTimeUs());
  });
  thread_.Stop();
}

}  // namespace kvasir
