// Reads a trace of requests. It has one JSON object in each line, such as
//   {"timestamp": ms, "input_length": tokens, "output_length": tokens, "hash_ids": [id, ...]}
// or is a JSON array of such objects, or a CSV table with such columns. An id names a block of the
// prompt together with everything before it. The last block may be partial. In a trace without ids,
// requests share nothing. Timestamps in Unix time, and those of the Qwen Bailian traces, may count
// seconds. Other members are ignored. docs/ROUTING.md lists all accepted spellings.
// Source: the formats of kvcache-ai/Mooncake (Qin et al., FAST'25) and Azure/AzurePublicDataset.
#ifndef KVASIR_SIM_TRACE_H_
#define KVASIR_SIM_TRACE_H_

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "base/status.h"

namespace kvasir {

struct TraceEntry {
  double start_s = 0.0;
  uint32_t input_tokens = 0;
  uint32_t output_tokens = 0;
  std::vector<uint64_t> blocks;  // Equal ids mean equal text up to the end of the block.
  size_t line = 0;      // Its line in the trace, or its place in a JSON array, counted from 1.
  bool has_ids = true;  // If false, `blocks` has ids that no other request has.
};

// Which members are required. The others may be absent, but not wrong, so that all commands agree on
// which traces are valid.
enum class TraceNeeds : uint8_t {
  kBlocks,  // hash_ids or input_length; entries keep the file's order.
  kAll,     // Entries are in order of time, the first one at 0; equal times keep the file's order.
};

// Skips blank lines and comments. kInvalidArgument, naming `path` and the line: a line is wrong, or the number of its
// ids does not fit its length, or there is no request at all.
StatusOr<std::vector<TraceEntry>> ParseTrace(std::string_view text, const std::string& path,
                                             uint32_t block_tokens, TraceNeeds needs);

}  // namespace kvasir

#endif  // KVASIR_SIM_TRACE_H_
