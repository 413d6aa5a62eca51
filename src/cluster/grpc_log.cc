#include "cluster/grpc_log.h"

#include <grpc/support/log.h>
#include <grpcpp/version_info.h>
#if GRPC_CPP_VERSION_MINOR >= 65  // It logs through Abseil.
#include <absl/log/globals.h>
#endif

namespace kvasir {

void SilenceGrpcLog() {
#if GRPC_CPP_VERSION_MINOR >= 65
  absl::SetMinLogLevel(absl::LogSeverityAtLeast::kFatal);
#else
  gpr_set_log_function([](gpr_log_func_args*) {});
#endif
}

}  // namespace kvasir
