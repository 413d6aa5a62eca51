// Reads a trace of requests (sim/trace.h) from a file.
#ifndef KVASIR_APP_BENCH_TRACE_FILE_H_
#define KVASIR_APP_BENCH_TRACE_FILE_H_

#include <cstdint>
#include <string>
#include <vector>

#include "base/status.h"
#include "sim/trace.h"

namespace kvasir {

// ParseTrace for a file of at most 2 GiB, or standard input for "-". Says on standard error if the
// trace has no ids.
StatusOr<std::vector<TraceEntry>> ReadTraceFile(const std::string& path, uint32_t block_tokens,
                                                TraceNeeds needs);

}  // namespace kvasir

#endif  // KVASIR_APP_BENCH_TRACE_FILE_H_
