#include "io/file_watch.h"

#include <sys/stat.h>

#include <algorithm>
#include <ctime>
#include <future>
#include <optional>
#include <utility>

#include "io/disk_calls.h"
#include "io/hanging_files.h"
#include "io/log.h"
#include "io/signals.h"

namespace kvasir {

struct StampOfFile {
  bool is_missing = true;
  bool is_regular = false;
  uint64_t inode = 0;
  int64_t bytes = 0;
  int64_t changed_ns = 0;

  friend bool operator==(const StampOfFile&, const StampOfFile&) = default;
};
using FileStamps = std::vector<StampOfFile>;

// The result of one call to a content's thread.
struct LookAtFiles {
  FileStamps stamps;
  std::optional<StatusOr<FileWatch::Take>> reading = {};
};

namespace {

// Local files answer within this, so that their changes do not wait for a further poll.
constexpr std::chrono::milliseconds kWaitForLooks{20};

int64_t NanosecondsOf(const timespec& time) { return time.tv_sec * 1'000'000'000 + time.tv_nsec; }

FileStamps StampFiles(const std::vector<std::string>& paths) {
  FileStamps stamps;
  for (const std::string& path : paths) {
    struct stat file = {};
    const bool is_missing = ::stat(path.c_str(), &file) != 0;
    stamps.push_back({is_missing, S_ISREG(file.st_mode), file.st_ino, file.st_size,
                      NanosecondsOf(file.st_ctim)});
  }
  return stamps;
}

// Reads the files if they are as `seen`, and not as `settled`. With `is_forced`, it reads them anyway.
LookAtFiles ReadIfDue(const FileWatch::Content& content, const FileStamps& seen,
                      const FileStamps& settled, bool is_forced) {
  LookAtFiles look = {StampFiles(content.paths)};
  const bool is_due = look.stamps == seen && look.stamps != settled;
  if (!is_due && !is_forced) return look;
  look.reading.emplace(content.read());
  // A writer has begun meanwhile. Its change is read when it has ended.
  if (StampFiles(content.paths) != look.stamps) look.reading.reset();
  return look;
}

}  // namespace

// One content. At most one look at its files is in flight.
class FileWatch::Watched {
 public:
  Watched(Content content, TimeUs patience_us, int64_t started_ns)
      : content_(std::make_shared<const Content>(std::move(content))),
        started_ns_(started_ns),
        disk_(patience_us) {
    if (content_->paths.empty() || std::ranges::count(content_->paths, "-") > 0)
      phase_ = Phase::kIgnored;
  }

  const Standing& standing() const { return standing_; }
  void AskForReading() { is_asked_ = true; }

  // Does nothing while a look is in flight.
  void BeginLook() {
    if (look_.valid() || phase_ == Phase::kIgnored) return;
    is_forced_ = phase_ != Phase::kNew && is_asked_;
    if (is_forced_) is_asked_ = false;
    const bool repeats =
        phase_ == Phase::kUnread || standing_.fault.code() == StatusCode::kNotFound;
    const auto task = std::make_shared<std::packaged_task<LookAtFiles()>>(
        [content = content_, seen = seen_, settled = repeats ? FileStamps() : read_,
         is_forced = is_forced_] { return ReadIfDue(*content, seen, settled, is_forced); });
    look_ = task->get_future();
    disk_.Post([task] { (*task)(); });
  }

  // Acts on the look in flight, if it ends by `deadline`.
  void FinishLook(std::chrono::steady_clock::time_point deadline) {
    if (!look_.valid()) return;
    const bool has_ended = look_.wait_until(deadline) == std::future_status::ready;
    NoteHang(!has_ended && (standing_.hangs || disk_.is_stalled()));
    if (!has_ended) return;
    const LookAtFiles look = look_.get();
    seen_ = look.stamps;
    if (phase_ == Phase::kNew) NoteFirstLook();
    if (look.reading.has_value()) TakeReading(*look.reading);
  }

 private:
  enum class Phase : uint8_t {
    kNew,     // The first look has not ended. It reads nothing.
    kUnread,  // The files are read as soon as they are steady.
    kRead,    // They are read when they have changed.
    kIgnored,
  };

  void NoteHang(bool hangs) {
    if (hangs == standing_.hangs) return;
    standing_.hangs = hangs;
    LogLine(hangs ? fmt::format("warning: {}; {} stay as they were last read",
                                FilesHang(content_->paths), content_->what)
                  : fmt::format("the files with {} answer again", content_->what));
  }

  void NoteFirstLook() {
    const auto is_special = [](const StampOfFile& file) {
      return !file.is_missing && !file.is_regular;
    };
    const auto may_have_changed = [this](const StampOfFile& file) {
      return file.is_missing || file.changed_ns > started_ns_;
    };
    if (std::ranges::none_of(seen_, may_have_changed)) read_ = seen_;
    if (content_->is_unread) {
      phase_ = Phase::kUnread;
    } else {
      phase_ = std::ranges::any_of(seen_, is_special) ? Phase::kIgnored : Phase::kRead;
    }
  }

  void TakeReading(const StatusOr<Take>& reading) {
    const Status status = reading.ok() ? (*reading)() : reading.status();
    const bool is_news = is_forced_ || seen_ != read_ || status != standing_.fault;
    phase_ = Phase::kRead;
    read_ = seen_;
    standing_.fault = status;
    if (!is_news) return;
    LogLine(status.ok()
                ? fmt::format("{} were read again", content_->what)
                : fmt::format("{} {}: {}", content_->what, content_->if_wrong, MessageOf(status)));
  }

  const std::shared_ptr<const Content> content_;
  const int64_t started_ns_;
  Phase phase_ = Phase::kNew;
  Standing standing_;
  FileStamps read_;         // When the files were read.
  FileStamps seen_;         // At the last look.
  bool is_asked_ = false;   // A SIGHUP waits for the next look.
  bool is_forced_ = false;  // The last look has obeyed one.
  std::future<LookAtFiles> look_;
  DiskCalls disk_;
};

FileWatch::FileWatch(TimeUs patience_us) : patience_us_(patience_us) {
  CatchHangUps();
  timespec now = {};
  ::clock_gettime(CLOCK_REALTIME_COARSE, &now);
  started_ns_ = NanosecondsOf(now);
}

FileWatch::~FileWatch() = default;

const FileWatch::Standing& FileWatch::Add(Content content) {
  std::erase(content.paths, "");
  contents_.push_back(std::make_unique<Watched>(std::move(content), patience_us_, started_ns_));
  contents_.back()->BeginLook();
  return contents_.back()->standing();
}

void FileWatch::Add(std::string what, std::vector<std::string> paths,
                    std::function<Status()> reload) {
  Add({std::move(what), std::move(paths), [reload = std::move(reload)]() -> StatusOr<Take> {
         KV_RETURN_IF_ERROR(reload());
         return Take([] { return OkStatus(); });
       }});
}

bool FileWatch::Poll() {
  const bool all = TakeReloadSignal();
  for (const auto& content : contents_) {
    if (all) content->AskForReading();
    content->FinishLook(/*deadline=*/{});
    content->BeginLook();
  }
  const auto deadline = std::chrono::steady_clock::now() + kWaitForLooks;
  uint32_t failing_count = 0;
  for (const auto& content : contents_) {
    content->FinishLook(deadline);
    failing_count += content->standing().hangs || !content->standing().fault.ok() ? 1 : 0;
  }
  failing_count_.store(failing_count);
  return all;
}

}  // namespace kvasir
