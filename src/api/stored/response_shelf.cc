#include "api/stored/response_shelf.h"

#include <algorithm>
#include <atomic>
#include <chrono>
#include <utility>

#include "store/records/record_store.h"

namespace kvasir {
namespace {

constexpr std::chrono::seconds kShelfPatience{12};  // Less than a router waits for a clear.

bool RunsWithoutCaller(RecordRequest::Kind kind) {
  return kind != RecordRequest::Kind::kGet && kind != RecordRequest::Kind::kPut;
}

// The caller of one request. It gets the keeper's result, or else what is known at its deadline.
// Thread: End and GiveUp on the exchange's strand, and the others on the keeper's thread.
class ShelfCaller {
 public:
  ShelfCaller(RecordRequest::Kind kind, std::function<void(RecordResult)> then)
      : kind_(kind), then_(std::move(then)) {}

  // False if the request must not run. An erasure runs even if its caller has given up.
  bool Begin() {
    has_begun_ = true;  // Either GiveUp sees this, or the next line sees its flag.
    return !has_ended_ || RunsWithoutCaller(kind_);
  }
  void set_saved(bool is_saved) { is_saved_ = is_saved; }

  void End(RecordResult result) {
    if (!has_ended_.exchange(true)) std::exchange(then_, nullptr)(std::move(result));
  }

  void GiveUp(const std::string& address) {
    if (has_ended_.exchange(true)) return;
    const bool is_saved = is_saved_;
    const char* const reason = is_saved ? "the responses are still being deleted"
                                        : "the store of responses does not answer";
    std::exchange(then_,
                  nullptr)({.failures = {{address, reason, /*will_retry=*/is_saved}},
                            .may_be_stored = kind_ == RecordRequest::Kind::kPut && has_begun_});
  }

 private:
  const RecordRequest::Kind kind_;
  std::function<void(RecordResult)> then_;
  std::atomic<bool> has_begun_{false};
  std::atomic<bool> is_saved_{false};  // The erasure survives a restart.
  std::atomic<bool> has_ended_{false};
};

}  // namespace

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
  const std::string owner = request.owner;
  request.caller_gives_up_at = UnixTimeUs() + std::chrono::microseconds(kShelfPatience).count();
  const bool is_stalled = std::chrono::microseconds(thread_.busy_us()) >= kShelfPatience;
  if (is_stalled && !RunsWithoutCaller(request.kind)) {
    const RecordResult refusal = {
        .failures = {{keeper_->address(), "the store of responses hangs", /*will_retry=*/false}}};
    return exchange->OnDeadline(std::chrono::seconds(0), std::bind_front(std::move(then), refusal));
  }
  const auto caller = std::make_shared<ShelfCaller>(request.kind, std::move(then));
  exchange->OnDeadline(kShelfPatience,
                       [caller, address = keeper_->address()] { caller->GiveUp(address); });
  Job job;
  job.step = [this, caller, request = std::move(request)](TimeUs now) mutable -> RecordResult {
    if (!caller->Begin()) return {};
    if (now > request.caller_gives_up_at)
      request.clears_up_to = std::min(request.clears_up_to, request.caller_gives_up_at);
    return keeper_->Run(request, now);
  };
  job.on_pause = [caller](const RecordResult& result) {
    caller->set_saved(result.failures.empty());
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

RecordNumbers ResponseShelf::numbers() const {
  RecordNumbers numbers = numbers_.get();
  if (std::chrono::microseconds(thread_.busy_us()) >= kShelfPatience / 2)
    numbers.problem = keeper_->address() + ": the store of responses does not answer";
  return numbers;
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
  if (result.next_step != nullptr) {
    job.on_pause(result);
    job.step = std::move(result.next_step);
    queue->second.push_back(std::move(job));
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
