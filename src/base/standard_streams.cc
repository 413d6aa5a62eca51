#include "base/standard_streams.h"

#include <sys/stat.h>
#include <unistd.h>

#include <atomic>
#include <cstdint>
#include <cstdlib>
#include <string>
#include <utility>

namespace kvasir {
namespace {

constexpr size_t kMaxUnreadBytes = 4 << 20;

// They are never deleted, since their threads may be stuck in a write. Both may be one queue.
OutputQueue* stdout_queue = nullptr;
OutputQueue* stderr_queue = nullptr;
std::atomic<uint64_t> failed_stderr_count = 0;

OutputQueue* QueueIfItHasReader(int descriptor, mode_t mode, OutputQueue::GapLine gap_line) {
  if (!S_ISFIFO(mode) && !S_ISSOCK(mode) && ::isatty(descriptor) != 1) return nullptr;
  return OutputQueue::Start(descriptor, kMaxUnreadBytes, gap_line).release();
}

void FinishStandardStreams() { WriteLastWords({}); }

}  // namespace

void QueueStandardStreams(OutputQueue::GapLine gap_line) {
  static bool was_called = false;
  if (std::exchange(was_called, true)) return;
  std::fflush(stdout);
  struct stat out = {}, error = {};
  (void)::fstat(STDOUT_FILENO, &out);
  (void)::fstat(STDERR_FILENO, &error);
  stderr_queue = QueueIfItHasReader(STDERR_FILENO, error.st_mode, gap_line);
  // One reader gets the lines of both streams in their order.
  const bool is_same = out.st_dev == error.st_dev && out.st_ino == error.st_ino;
  stdout_queue = is_same ? stderr_queue : QueueIfItHasReader(STDOUT_FILENO, out.st_mode, gap_line);
  std::atexit(FinishStandardStreams);
  std::at_quick_exit(FinishStandardStreams);
}

void WriteToStream(std::FILE* file, std::string_view text) {
  if (file == stdout && stdout_queue != nullptr) return stdout_queue->Add(text);
  if (file == stderr && stderr_queue != nullptr) return stderr_queue->Add(text);
  const size_t written = std::fwrite(text.data(), 1, text.size(), file);
  if (file == stderr && (std::fflush(file) != 0 || written < text.size())) ++failed_stderr_count;
}

void WriteLastWords(std::initializer_list<std::string_view> parts) {
  if (stdout_queue != nullptr && stdout_queue != stderr_queue) stdout_queue->Finish({});
  if (stderr_queue != nullptr) return stderr_queue->Finish(parts);
  for (const std::string_view text : parts) {
    if (::write(STDERR_FILENO, text.data(), text.size()) < 0) break;
  }
}

void AppendLogMetrics(std::string_view prefix, PrometheusText* out) {
  uint64_t count = failed_stderr_count;
  if (stderr_queue != nullptr) count += stderr_queue->dropped_line_count();
  if (stdout_queue != nullptr && stdout_queue != stderr_queue)
    count += stdout_queue->dropped_line_count();
  out->Counter(std::string(prefix) + "_dropped_log_lines_total",
               "Lines of the log that were not read in time, or could not be written", count);
}

}  // namespace kvasir
