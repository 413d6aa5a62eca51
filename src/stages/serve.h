// Runs a StageSession over one server's connection, and notices if it hangs.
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

// A session hangs if for so long it takes no message, computes nothing and reads nothing from a disk.
// A healthy one that waits gives its server up sooner.
inline constexpr std::chrono::seconds kStageStall = 2 * kStageSilence;

struct StageHost {
  // Opens the model at the server's Hello::commit. The result must stay valid during the session.
  std::function<StatusOr<StageMachine>(const std::string& commit)> open;
  // Is called on another thread. Nothing can wake the session, so it should end the process.
  std::function<void()> on_stall = [] {};
  std::chrono::milliseconds stall_beat = std::chrono::seconds(1);  // Only tests choose another.
};

// Returns when the server has gone or was refused, with the reason.
Status ServeOneServer(StageStream& stream, const StageHost& host);

}  // namespace kvasir

#endif  // KVASIR_STAGES_SERVE_H_
