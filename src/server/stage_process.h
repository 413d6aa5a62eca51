// The process of `kvasir stage`: it listens, and computes layers for one server after another.
#ifndef KVASIR_SERVER_STAGE_PROCESS_H_
#define KVASIR_SERVER_STAGE_PROCESS_H_

#include <string>

#include "base/status.h"
#include "cluster/stage_stream.h"
#include "server/flags/store_login_flags.h"
#include "server/model/model_flags.h"

namespace kvasir {

struct StageConfig {
  ModelFlags model;
  std::string listen = fmt::format("127.0.0.1:{}", kStagePort);
  StoreLoginFlags login;
};

// Returns only if the stage cannot start. SIGINT and SIGTERM end the process.
Status RunStage(StageConfig config);

}  // namespace kvasir

#endif  // KVASIR_SERVER_STAGE_PROCESS_H_
