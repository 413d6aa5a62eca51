#include "bench/trace_file.h"

#include "cli/output.h"
#include "io/text_file.h"

namespace kvasir {

StatusOr<std::vector<TraceEntry>> ReadTraceFile(const std::string& path, uint32_t block_tokens,
                                                TraceNeeds needs) {
  constexpr size_t kMaxTraceBytes = size_t{2} << 30;
  KV_ASSIGN_OR_RETURN(const std::string text, ReadText(path, LineEnds::kUnify, kMaxTraceBytes));
  KV_ASSIGN_OR_RETURN(std::vector<TraceEntry> trace,
                      ParseTrace(text, InputName(path), block_tokens, needs));
  if (!trace.front().has_ids) {
    LogLine(InputName(path) + ": has no hash_ids, so its requests share no text");
  }
  return trace;
}

}  // namespace kvasir
