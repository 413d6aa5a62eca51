#include "library/library_folder.h"

#include <sys/inotify.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <utility>

namespace kvasir {
namespace {

// The pauses between two listings, as times and as multiples of a listing's own.
constexpr TimeUs kMinListingPauseUs = 1'000'000, kMaxListingPauseUs = 10'000'000;
constexpr TimeUs kIdleListingFactor = 100, kBusyListingFactor = 4;

// Without IN_MODIFY, neither a growing log nor a copy in progress causes listings.
constexpr uint32_t kFolderEvents =
    IN_ATTRIB | IN_CLOSE_WRITE | IN_CREATE | IN_DELETE | IN_MOVE | IN_DELETE_SELF | IN_MOVE_SELF;

}  // namespace

LibraryFolder::LibraryFolder(std::string path, const std::vector<std::string>& excluded_paths,
                             const Clock& clock)
    : path_(std::move(path)),
      clock_(clock),
      excluded_(excluded_paths),
      events_(::inotify_init1(IN_NONBLOCK | IN_CLOEXEC)) {}

bool LibraryFolder::IsListingDue() {
  std::array<char, 4096> events;
  while (::read(events_.get(), events.data(), events.size()) > 0) suspects_change_ = true;
  return clock_.Now() >= (suspects_change_ ? may_list_at_ : must_list_at_);
}

StatusOr<std::vector<DocumentFile>> LibraryFolder::List() {
  const TimeUs start = clock_.Now();
  suspects_change_ = false;
  StatusOr<std::vector<DocumentFile>> files = ListMounted();
  call_begun_at_.store(kNever);
  const TimeUs end = clock_.Now();
  const TimeUs pause_us =
      std::clamp(kIdleListingFactor * (end - start), kMinListingPauseUs, kMaxListingPauseUs);
  must_list_at_ = end + pause_us;
  may_list_at_ = end + std::min(kBusyListingFactor * (end - start), pause_us);
  return files;
}

StatusOr<std::vector<DocumentFile>> LibraryFolder::ListMounted() {
  const ExcludedFiles excluded = excluded_.Resolve();
  call_begun_at_.store(clock_.Now());
  if (!record_.has_value()) record_.emplace(path_);
  const auto on_step = [this](const char* path, bool is_folder) {
    call_begun_at_.store(clock_.Now());
    if (is_folder) ::inotify_add_watch(events_.get(), path, kFolderEvents);
  };
  // A disk that is mounted during a listing may have looked empty. An automounter needs the listing
  // first, so the mounts are checked afterwards.
  for (std::vector<Mount> mounts = record_->CurrentMounts();;) {
    StatusOr<std::vector<DocumentFile>> files = ListDocumentFiles(path_, excluded, on_step);
    KV_RETURN_IF_ERROR(record_->CheckMounts());
    if (!files.ok()) return files;
    const std::vector<Mount> earlier = std::exchange(mounts, record_->CurrentMounts());
    if (mounts != earlier) continue;
    if (!files->empty() || record_->exists()) record_->Record(mounts);
    return files;
  }
}

LibraryFolder::Content LibraryFolder::Read(const DocumentFile& file) {
  call_begun_at_.store(clock_.Now());
  Content content = {ReadDocumentFile(file), IsAsListed(file)};
  call_begun_at_.store(kNever);
  return content;
}

}  // namespace kvasir
