#include "io/writer_lock.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>

#include <cerrno>

namespace kvasir {

WriterLock::WriterLock(const std::string& path, const std::function<void(std::string_view)>& log)
    : lock_path_(path + ".lock") {
  struct stat held = {}, named = {};
  do {
    file_.emplace(::open(lock_path_.c_str(), O_RDWR | O_CREAT | O_NOFOLLOW | O_CLOEXEC, 0666));
    if (::flock(file_->get(), LOCK_EX | LOCK_NB) != 0) {
      if (errno != EWOULDBLOCK) return;
      log("waiting for another process that prepares " + path);
      if (TEMP_FAILURE_RETRY(::flock(file_->get(), LOCK_EX)) != 0) return;
    }
    // A lock on a file that its last holder has removed would not exclude newcomers.
  } while (::fstat(file_->get(), &held) != 0 || ::stat(lock_path_.c_str(), &named) != 0 ||
           held.st_ino != named.st_ino);
}

}  // namespace kvasir
