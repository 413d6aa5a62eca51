// OutputQueue: writes to a pipe, socket or terminal on a thread of its own, so that no caller waits
// for the reader.
//
// The descriptor keeps its flags, because other processes share them. Each line takes one write, so
// the lines of processes on one pipe do not mix.
// Invariant: texts arrive whole and in order, or are dropped and counted. Add allocates nothing.
// Thread:    any.
#ifndef KVASIR_BASE_OUTPUT_QUEUE_H_
#define KVASIR_BASE_OUTPUT_QUEUE_H_

#include <pthread.h>

#include <cstddef>
#include <cstdint>
#include <initializer_list>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "base/clock.h"
#include "base/mutex.h"

namespace kvasir {

class OutputQueue {
 public:
  // The line that tells a reader who has caught up how many lines it has missed.
  using GapLine = std::string (*)(uint64_t line_count);

  // Null if the system refuses another thread.
  static std::unique_ptr<OutputQueue> Start(int descriptor, size_t max_bytes, GapLine gap_line);
  ~OutputQueue();  // Waits until all is written.

  void Add(std::string_view text) KV_EXCLUDES(mutex_);
  // For a process that ends. The reader gets a second for the backlog, of which the rest is dropped,
  // and another for `last_words`, or up to ten while it keeps reading. A reader that has already
  // stalled for a second gets only the latter.
  void Finish(std::initializer_list<std::string_view> last_words) KV_EXCLUDES(mutex_);

  uint64_t dropped_line_count() const KV_EXCLUDES(mutex_);

 private:
  OutputQueue(int descriptor, size_t max_bytes, GapLine gap_line);

  void Run() KV_EXCLUDES(mutex_);
  void TellOfGap() KV_REQUIRES(mutex_);
  void Drop(std::string_view text) KV_REQUIRES(mutex_);
  void AppendAsFits(std::string_view text) KV_REQUIRES(mutex_);
  void AwaitReader(TimeUs since) KV_REQUIRES(mutex_);

  const int descriptor_;
  const size_t max_bytes_;
  const GapLine gap_line_;
  std::optional<pthread_t> thread_;

  mutable Mutex mutex_;
  CondVar changed_;
  // It never outgrows its first capacity, so the thread can write a line of it without the lock.
  std::string bytes_ KV_GUARDED_BY(mutex_);
  size_t taken_bytes_ KV_GUARDED_BY(mutex_) = 0;  // These are written, or being written.
  TimeUs writing_since_ KV_GUARDED_BY(mutex_) = kNever;
  uint64_t dropped_count_ KV_GUARDED_BY(mutex_) = 0;
  uint64_t untold_count_ KV_GUARDED_BY(mutex_) = 0;
  bool is_closed_ KV_GUARDED_BY(mutex_) = false;
};

}  // namespace kvasir

#endif  // KVASIR_BASE_OUTPUT_QUEUE_H_
