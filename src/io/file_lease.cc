#include "io/file_lease.h"

#include <fcntl.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <chrono>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <optional>
#include <random>
#include <sstream>
#include <system_error>

#include "base/start_thread.h"
#include "base/status.h"
#include "io/log.h"

namespace kvasir {
namespace {

constexpr std::chrono::seconds kLeaseRenewal{5};
// A link of this age needs no watching. The clocks of machines differ by far less.
constexpr int64_t kAncientLeaseSeconds = 600;

std::string TextOfLink(const std::string& link) {
  std::error_code error;
  return std::filesystem::read_symlink(link, error);
}

// In Unix seconds. Unlike lstat, this bypasses the attribute cache of NFS.
std::optional<int64_t> DateOfLink(const std::string& link) {
  struct statx about = {};
  const int flags = AT_SYMLINK_NOFOLLOW | AT_STATX_FORCE_SYNC;
  if (::statx(AT_FDCWD, link.c_str(), flags, STATX_MTIME, &about) == 0)
    return about.stx_mtime.tv_sec;
  struct stat cached = {};  // Old kernels and sandboxes lack statx.
  return ::lstat(link.c_str(), &cached) == 0 ? std::optional(cached.st_mtime) : std::nullopt;
}

// Processes of one machine that agree in this can see each other.
std::string ViewOfProcesses() {
  return fmt::format("{}{}", TextOfLink("/proc/self/ns/pid"), ::geteuid());
}

// Tells apart the processes that have had one id. Empty if the process has ended.
std::string StartOfProcess(const std::string& pid) {
  constexpr int kFieldsFromStateToStart = 19;
  std::string line, state, start;
  std::getline(std::ifstream("/proc/" + pid + "/stat"), line);
  std::istringstream fields(line.substr(line.rfind(')') + 1));
  fields >> state;
  for (int i = 0; i < kFieldsFromStateToStart; ++i) fields >> start;
  return state == "Z" ? "" : start;
}

std::string NewHolderName() {
  return fmt::format("{} {} {} {} {:08x}", IdOfBoot(), ViewOfProcesses(), TextOfLink("/proc/self"),
                     StartOfProcess("self"), std::random_device()());
}

bool HasHolderEnded(const std::string& holder, bool has_lock) {
  std::string boot, view, pid, start;
  if (!(std::istringstream(holder) >> boot >> view >> pid >> start) || boot != IdOfBoot())
    return false;
  return view == ViewOfProcesses() ? StartOfProcess(pid) != start : has_lock;
}

std::string LinkOfLease(const std::filesystem::path& path) {
  return path.parent_path() / fmt::format(".{}.writer", path.filename().string());
}

}  // namespace

std::string IdOfBoot() {
  std::string id;
  std::ifstream("/proc/sys/kernel/random/boot_id") >> id;
  return id;
}

void FileLease::RemoveIfDead(const std::string& path) {
  FileLease lease(path);
  lease.only_cleans_up_ = true;
  lease.TryTake(/*has_lock=*/false, 0);
}

FileLease::FileLease(const std::string& path)
    : link_(LinkOfLease(path)), own_name_(NewHolderName()) {}

FileLease::~FileLease() {
  {
    const MutexLock lock(mutex_);
    ends_ = true;
    ended_.NotifyAll();
  }
  for (std::thread& thread : renewer_) thread.join();
  if (TextOfLink(link_) == own_name_) ::unlink(link_.c_str());
}

bool FileLease::TryTake(bool has_lock, TimeUs now) {
  if (is_taken_) return true;
  const std::string holder = TextOfLink(link_);
  if (HasHolderEnded(holder, has_lock) || IsSilent(holder, now)) {
    if (!TryBreak(holder, has_lock, now)) return true;
  }
  const int error = ::symlink(own_name_.c_str(), link_.c_str()) == 0 ? 0 : errno;
  // If NFS repeats a request whose reply was lost, it reports our own link as another's.
  is_taken_ = error == 0 || TextOfLink(link_) == own_name_;
  if (is_taken_) StartRenewing();
  if (is_taken_ || error == EEXIST) return is_taken_;
  const bool can_write = error != EROFS && error != EACCES && error != ENOENT;
  if (can_write && !has_lock && !only_cleans_up_) {
    LogOnce(fmt::format("warning: {} cannot be created, so other writers are not excluded: {}",
                        link_, std::generic_category().message(error)));
  }
  return true;
}

bool FileLease::WasTakenOver() const {
  const std::string holder = TextOfLink(link_);
  return is_taken_ && !holder.empty() && holder != own_name_;
}

bool FileLease::WasRemoved() const { return is_taken_ && !DateOfLink(link_).has_value(); }

void FileLease::RemoveIfOfEarlierBoot() const {
  const std::string holder = TextOfLink(link_);
  if (!holder.empty() && !holder.starts_with(IdOfBoot())) ::unlink(link_.c_str());
}

bool FileLease::IsSilent(const std::string& holder, TimeUs now) {
  const std::optional<int64_t> date = DateOfLink(link_);
  if (!date.has_value()) return false;
  const std::pair seen(holder, *date);
  if (std::exchange(seen_, seen) != seen) seen_since_ = now;
  return now - seen_since_ >= kSilenceUs || *date + kAncientLeaseSeconds < ::time(nullptr);
}

// Removes a dead holder's link, unless another waiter is doing so. False if it cannot be removed.
// That needs a lease on the link itself, or a slow waiter would remove the link of a fast one.
bool FileLease::TryBreak(const std::string& holder, bool has_lock, TimeUs now) {
  if (breaking_ == nullptr) breaking_ = std::make_unique<FileLease>(link_);
  breaking_->only_cleans_up_ = true;
  if (!breaking_->TryTake(has_lock, now)) return true;
  const bool is_gone =
      TextOfLink(link_) != holder || ::unlink(link_.c_str()) == 0 || errno == ENOENT;
  breaking_.reset();
  return is_gone;
}

void FileLease::StartRenewing() {
  const auto renew = [this] {
    MutexLock lock(mutex_);
    while (!ends_) {
      if (ended_.WaitUntil(mutex_, std::chrono::steady_clock::now() + kLeaseRenewal)) continue;
      (void)::utimensat(AT_FDCWD, link_.c_str(), nullptr, AT_SYMLINK_NOFOLLOW);
    }
  };
  const NoSignals no_signals;
  (void)TryStartThread(renew, renewer_);
  if (renewer_.empty() && !only_cleans_up_) {
    LogOnce(
        fmt::format("warning: no thread can be started to renew {}, so another machine may take "
                    "over after a minute",
                    link_));
  }
}

}  // namespace kvasir
