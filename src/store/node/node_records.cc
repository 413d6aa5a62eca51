#include "store/node/node_records.h"

#include <sys/eventfd.h>

#include <future>
#include <utility>

namespace kvasir {

NodeRecords::NodeRecords(RecordTable::Options options, int wake)
    : wake_(wake), table_(std::move(options)), thread_([this] { return service_.Tend(); }) {}

std::shared_ptr<const NodeRecords::Answer> NodeRecords::Begin(std::string command,
                                                              std::string argument) {
  auto answer = std::make_shared<Answer>();
  thread_.Post([this, answer, command = std::move(command), argument = std::move(argument)] {
    answer->resp = service_.Answer(command, argument);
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
