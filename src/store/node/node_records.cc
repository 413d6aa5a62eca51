#include "store/node/node_records.h"

#include <sys/eventfd.h>

#include <future>
#include <utility>

namespace kvasir {

NodeRecords::NodeRecords(RecordTable::Options table, const RecordService::Options& service,
                         int wake)
    : wake_(wake), table_(std::move(table)), service_(table_, service), thread_([this] {
        const TimeUs pause = service_.Tend();
        numbers_.Set(service_.numbers());
        return pause;
      }) {}

std::shared_ptr<const NodeRecords::Answer> NodeRecords::Begin(std::string command,
                                                              std::string argument) {
  // Less than a server waits for a reply, so that it waits only once.
  constexpr TimeUs kStalledUs = 4'000'000;
  auto answer = std::make_shared<Answer>();
  if (thread_.busy_us() >= kStalledUs) {
    answer->resp = "-BUSY its disk does not answer\r\n";
    answer->ready.store(true);
    return answer;
  }
  thread_.Post([this, answer, command = std::move(command), argument = std::move(argument)] {
    answer->resp = service_.Answer(command, argument);
    numbers_.Set(service_.numbers());
    answer->ready.store(true);
    ::eventfd_write(wake_, 1);
  });
  return answer;
}

void NodeRecords::With(const std::function<void(RecordService&)>& job) {
  const auto task = std::make_shared<std::packaged_task<void(RecordService&)>>(job);
  const std::future<void> done = task->get_future();
  thread_.Post([this, task] { (*task)(service_); });
  done.wait();
}

}  // namespace kvasir
