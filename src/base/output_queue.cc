#include "base/output_queue.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/ioctl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <chrono>

#include "base/start_thread.h"

namespace kvasir {
namespace {

constexpr size_t kSpareOutputBytes = 64 << 10;  // For the line about a gap, and last words.
constexpr TimeUs kReaderGraceUs = 1'000'000;
constexpr TimeUs kWriterGraceUs = 10'000'000;

bool BecomesWritable(int descriptor, int timeout_ms) {
  pollfd wanted = {descriptor, POLLOUT, 0};
  return ::poll(&wanted, 1, timeout_ms) > 0;
}

// 0 unless the descriptor is a pipe.
int UnreadPipeBytes(int descriptor) {
  int bytes = 0;
  return ::fcntl(descriptor, F_GETPIPE_SZ) > 0 && ::ioctl(descriptor, FIONREAD, &bytes) == 0 ? bytes
                                                                                             : 0;
}

bool WriteWholeText(int descriptor, std::string_view text) {
  while (!text.empty()) {
    const ssize_t count = ::write(descriptor, text.data(), text.size());
    if (count > 0) {
      text.remove_prefix(static_cast<size_t>(count));
    } else if (count < 0 && (errno == EAGAIN || errno == EINTR)) {
      BecomesWritable(descriptor, /*timeout_ms=*/-1);
    } else {
      return false;
    }
  }
  return true;
}

}  // namespace

OutputQueue::OutputQueue(int descriptor, size_t max_bytes, GapLine gap_line)
    : descriptor_(descriptor), max_bytes_(max_bytes), gap_line_(gap_line) {
  bytes_.reserve(max_bytes + kSpareOutputBytes);
}

std::unique_ptr<OutputQueue> OutputQueue::Start(int descriptor, size_t max_bytes,
                                                GapLine gap_line) {
  std::unique_ptr<OutputQueue> queue(new OutputQueue(descriptor, max_bytes, gap_line));
  const auto run = [](void* self) -> void* {
    static_cast<OutputQueue*>(self)->Run();
    return nullptr;
  };
  // The thread must not take the process's SIGTERM, nor raise SIGPIPE or SIGTTOU.
  const NoSignals no_signals;
  pthread_t thread = {};
  const int error = ::pthread_create(&thread, nullptr, run, queue.get());
  if (error != 0) return nullptr;
  queue->thread_ = thread;
  return queue;
}

OutputQueue::~OutputQueue() {
  {
    MutexLock lock(mutex_);
    is_closed_ = true;
    changed_.NotifyAll();
  }
  if (thread_.has_value()) ::pthread_join(*thread_, nullptr);
}

void OutputQueue::Add(std::string_view text) {
  MutexLock lock(mutex_);
  if (bytes_.size() + text.size() <= max_bytes_) {
    bytes_.append(text);
  } else {
    Drop(text);
  }
  changed_.NotifyAll();
}

void OutputQueue::Finish(std::initializer_list<std::string_view> last_words) {
  MutexLock lock(mutex_);
  AwaitReader(std::min(writing_since_, SteadyClock().Now()));
  if (last_words.size() == 0) return;
  Drop(std::string_view(bytes_).substr(taken_bytes_));
  bytes_.resize(taken_bytes_);
  for (const std::string_view text : last_words) AppendAsFits(text);
  changed_.NotifyAll();
  // A full pipe takes nothing until a whole page has been read, so a slow reader needs longer.
  const TimeUs ends_at = SteadyClock().Now() + kWriterGraceUs;
  int unread_bytes = 0;
  do {
    unread_bytes = UnreadPipeBytes(descriptor_);
    AwaitReader(SteadyClock().Now());
  } while (!bytes_.empty() && UnreadPipeBytes(descriptor_) != unread_bytes &&
           SteadyClock().Now() < ends_at);
}

uint64_t OutputQueue::dropped_line_count() const {
  MutexLock lock(mutex_);
  return dropped_count_;
}

void OutputQueue::Run() {
  MutexLock lock(mutex_);
  for (;;) {
    if (2 * taken_bytes_ >= bytes_.size()) {  // So no more bytes are moved than were written.
      bytes_.erase(0, taken_bytes_);
      taken_bytes_ = 0;
      if (untold_count_ > 0) TellOfGap();
    }
    if (bytes_.empty()) {
      changed_.NotifyAll();
      if (is_closed_) return;
      changed_.Wait(mutex_);
      continue;
    }
    const std::string_view rest = std::string_view(bytes_).substr(taken_bytes_);
    const std::string_view line = rest.substr(0, std::min(rest.find('\n'), rest.size()) + 1);
    taken_bytes_ += line.size();
    writing_since_ = SteadyClock().Now();
    mutex_.Unlock();
    const bool is_written = WriteWholeText(descriptor_, line);
    mutex_.Lock();
    writing_since_ = kNever;
    if (!is_written) ++dropped_count_;  // The reader has left, so it cannot be told.
  }
}

// The line is made without the lock, because a lack of memory leads to Finish.
void OutputQueue::TellOfGap() {
  const uint64_t count = untold_count_;
  mutex_.Unlock();
  const std::string line = gap_line_(count);
  mutex_.Lock();
  untold_count_ -= count;
  AppendAsFits(line);
}

void OutputQueue::Drop(std::string_view text) {
  const auto count = static_cast<uint64_t>(std::ranges::count(text, '\n'));
  dropped_count_ += count;
  untold_count_ += count;
}

void OutputQueue::AppendAsFits(std::string_view text) {
  bytes_.append(text.substr(0, bytes_.capacity() - bytes_.size()));
}

void OutputQueue::AwaitReader(TimeUs since) {
  constexpr std::chrono::milliseconds kTurn{20};
  const TimeUs ends_at = SteadyClock().Now() + kWriterGraceUs;
  while (!bytes_.empty() || untold_count_ > 0) {
    // If the descriptor has room, it is the thread that lags, as on an overloaded machine.
    const bool has_room = BecomesWritable(descriptor_, /*timeout_ms=*/0);
    if (SteadyClock().Now() >= (has_room ? ends_at : since + kReaderGraceUs)) return;
    (void)changed_.WaitUntil(mutex_, std::chrono::steady_clock::now() + kTurn);
  }
}

}  // namespace kvasir
