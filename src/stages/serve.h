// The main loop of a stage, which is a process that computes some layers for a server. It passes
// the messages of one server's connection to a StageSession, and a watchdog notices if that session
// hangs.
// Thread: one at a time.
#ifndef KVASIR_STAGES_SERVE_H_
#define KVASIR_STAGES_SERVE_H_

#include <chrono>
#include <functional>
#include <string>

#include "base/status.h"
#include "cluster/stage_stream.h"
#include "stages/session.h"

namespace kvasir {

// A session counts as stalled if for this long it takes no message, computes nothing and reads
// nothing from a disk. Waiting for a silent server never counts, because that ends after
// kStageSilence.
inline constexpr std::chrono::seconds kStageStall = 2 * kStageSilence;

// What the stage's process provides for a session.
struct StageHost {
  // Opens the model at the revision `commit` of its hub, which is empty if the server's model is
  // not from a hub. The references in the result must stay valid during the session.
  std::function<StatusOr<StageMachine>(const std::string& commit)> open;
  // The watchdog calls this on its own thread. A stalled session cannot be woken, so this function
  // should end the process.
  std::function<void()> on_stall = [] {};
  // How often the watchdog looks. Only tests shorten it; the timeout shrinks with it.
  std::chrono::milliseconds stall_check_interval = std::chrono::seconds(1);
};

// Serves the server at the other end of `stream`. Returns the reason once that server has
// disconnected, or the stage has refused one of its messages.
Status ServeOneServer(StageStream& stream, const StageHost& host);

}  // namespace kvasir

#endif  // KVASIR_STAGES_SERVE_H_
