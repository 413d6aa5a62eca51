// Standard output and standard error of a process that must not wait for their readers.
// Thread: any.
#ifndef KVASIR_BASE_STANDARD_STREAMS_H_
#define KVASIR_BASE_STANDARD_STREAMS_H_

#include <cstdio>
#include <initializer_list>
#include <string_view>

#include "base/output_queue.h"
#include "base/prometheus_text.h"

namespace kvasir {

// From now on, a stream that is a pipe, socket or terminal has an OutputQueue. std::exit and
// std::quick_exit finish the queues. Only the first call counts. REQUIRES: no other thread runs yet.
void QueueStandardStreams(OutputQueue::GapLine gap_line);

// Writes to the file, or to its queue. Standard error is not buffered otherwise.
void WriteToStream(std::FILE* file, std::string_view text);

// Writes a fatal error on standard error, even if its queue is full. The process may end in any way
// afterwards. Allocates nothing.
void WriteLastWords(std::initializer_list<std::string_view> parts);

// Adds PREFIX_dropped_log_lines_total.
void AppendLogMetrics(std::string_view prefix, PrometheusText* out);

}  // namespace kvasir

#endif  // KVASIR_BASE_STANDARD_STREAMS_H_
