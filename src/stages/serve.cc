#include "stages/serve.h"

#include <sys/resource.h>

#include <cstdint>
#include <future>
#include <thread>
#include <utility>

#include "stages/link.h"

namespace kvasir {
namespace {

// Calls the host's on_stall if `progress` stays the same. It counts its own turns and reads no clock,
// so a pause of the whole process is no stall.
class StallWatch {
 public:
  StallWatch(const StageHost& host, std::function<uint64_t()> progress)
      : thread_([&host, progress = std::move(progress), ended = ended_.get_future()] {
          uint64_t last = progress();
          int64_t idle_beats = 0;
          while (ended.wait_for(host.stall_check_interval) == std::future_status::timeout) {
            const uint64_t now = progress();
            idle_beats = now == std::exchange(last, now) ? idle_beats + 1 : 0;
            if (idle_beats > kStageStall.count()) return host.on_stall();
          }
        }) {}
  ~StallWatch() { ended_.set_value(); }

 private:
  std::promise<void> ended_;
  std::jthread thread_;
};

// One large tensor may take long to come from a slow disk.
uint64_t PagesReadFromDisk() {
  rusage usage = {};
  ::getrusage(RUSAGE_SELF, &usage);
  return static_cast<uint64_t>(usage.ru_majflt);
}

// The server hangs up when it has read the reason. Closing before that could drop it.
Status Refuse(StageLink& link, const Status& reason) {
  constexpr std::chrono::seconds kRefusalTime{5};
  link.Send({stages::Refusal{std::string(MessageOf(reason))}});
  const auto hung_up = std::async(std::launch::async, [&link]() noexcept {
    while (link.Receive().ok()) continue;
  });
  (void)hung_up.wait_for(kRefusalTime);
  link.Close();
  return reason;
}

}  // namespace

Status ServeOneServer(StageStream& stream, const StageHost& host) {
  StageLink link(stream);
  KV_ASSIGN_OR_RETURN(stages::Packet packet, link.Receive());
  const auto* hello = std::get_if<stages::Hello>(&packet.message);
  StatusOr<StageMachine> machine = host.open(hello != nullptr ? hello->commit : "");
  if (!machine.ok()) return Refuse(link, machine.status());
  const StallWatch watch(host, [&link, &team = machine->team] {
    return link.received_bytes() + team.progress() + PagesReadFromDisk();
  });
  StageSession session(*std::move(machine));
  while (true) {
    StageSession::Answer answer = session.Handle(std::move(packet));
    if (!answer.ok()) return Refuse(link, answer.status());
    if (answer->has_value()) link.Send(**std::move(answer));
    KV_ASSIGN_OR_RETURN(packet, link.Receive());
  }
}

}  // namespace kvasir
