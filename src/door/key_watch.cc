#include "door/key_watch.h"

#include <sys/stat.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "io/log.h"
#include "io/signals.h"
#include "io/text_file.h"

namespace kvasir {
namespace {

constexpr TimeUs kKeyPollUs = 250'000;
constexpr TimeUs kKeyDiskPatienceUs = 2'000'000;

std::string LogLineOf(const KeysInForce& in_force) {
  using enum KeysInForce::FileState;
  const std::string& problem = in_force.problem();
  if (in_force.state() == kValid) return "the keys were read again";
  if (in_force.state() == kAwaited) {
    return fmt::format("the keys stay as they are for {} s: {}",
                       KeysInForce::kAwaitFileUs / 1'000'000, problem);
  }
  if (in_force.state() == kLost) return fmt::format("the file's keys have ended: {}", problem);
  const std::vector<KeyEntry>& keys = in_force.keys();
  return fmt::format("only the unchanged keys stay as they are ({} of {}): {}",
                     std::ranges::count(keys, false, &KeyEntry::is_disabled), keys.size(), problem);
}

}  // namespace

KeyWatch::KeyWatch(std::vector<std::string> given, const std::string& path,
                   const std::vector<KeyEntry>& keys, Take take)
    : path_(path),
      take_(std::move(take)),
      in_force_(std::move(given), path, keys),
      disk_(kKeyDiskPatienceUs),
      read_(CurrentStamp()),
      seen_(read_),
      signal_count_(ReloadSignalCount()) {
  // The start may have taken long, as for a download.
  in_force_.Update(ReadFile(), SteadyClock().Now());
  if (in_force_.keys() != keys || !in_force_.problem().empty()) Publish();
  thread_.emplace([this] {
    Poll();
    return kKeyPollUs;
  });
}

KeyWatch::Stamp KeyWatch::CurrentStamp() {
  const auto stamp = [path = path_] {
    struct stat file = {};
    (void)::stat(path.c_str(), &file);
    return Stamp(file.st_ino, file.st_size, file.st_ctim.tv_sec, file.st_ctim.tv_nsec);
  };
  return disk_.Ask(stamp).value_or(Stamp());
}

StatusOr<std::string> KeyWatch::ReadFile() {
  const auto read = [path = path_]() -> StatusOr<std::string> {
    // Opening a pipe could wait forever, also after a file has taken its place.
    if (std::error_code ignored; std::filesystem::is_other(path, ignored))
      return NotFound("{}: is no regular file", path);
    return ReadBinary(path, kMaxTextBytes);
  };
  return disk_.Ask(read).value_or(NotFound("{}: its disk does not answer", path_));
}

void KeyWatch::Poll() {
  const uint64_t signal_count = ReloadSignalCount();
  const bool is_asked = signal_count != signal_count_;
  signal_count_ = signal_count;
  const Stamp stamp = CurrentStamp();
  const bool is_steady = stamp == seen_;
  seen_ = stamp;
  const bool has_news = is_asked || (is_steady && stamp != read_);
  if (!has_news && !(is_steady && in_force_.is_absent())) return;
  read_ = stamp;
  const KeysInForce::FileState before = in_force_.state();
  in_force_.Update(ReadFile(), SteadyClock().Now());
  if (has_news || in_force_.state() != before) Publish();
}

void KeyWatch::Publish() const {
  // /health shows the problem to clients without a key, so the file's folder is left out.
  const std::string& problem = in_force_.problem();
  take_(in_force_.keys(), problem.empty() ? "" : problem.substr(path_.rfind('/') + 1));
  LogLine(LogLineOf(in_force_));
}

}  // namespace kvasir
