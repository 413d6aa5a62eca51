// WriterLock: lets one process at a time produce a file, so that the others can use its result.
//
// It takes a file lock, and a FileLease, which also works where
// locks are missing or stay on their machine. Thread: one at a time.
#ifndef KVASIR_IO_WRITER_LOCK_H_
#define KVASIR_IO_WRITER_LOCK_H_

#include <functional>
#include <memory>
#include <optional>
#include <string>
#include <string_view>

#include "io/descriptor.h"
#include "io/file_lease.h"

namespace kvasir {

class WriterLock {
 public:
  enum class Target {
    kFile,      // It is created if it is missing, and opened for writing.
    kLockFile,  // The same, and it is removed at the end.
    kFolder,
  };

  // Locks PATH.lock, if its folder allows that. Says through `log` that it waits for the holder.
  static std::unique_ptr<WriterLock> Beside(const std::string& path,
                                            const std::function<void(std::string_view)>& log);

  WriterLock(std::string path, Target target);  // Takes nothing yet.
  ~WriterLock();

  // Waits for the holder to finish or die, while `goes_on` returns true; it is asked several times a
  // second. Returns 0, EWOULDBLOCK if it has given up, or the errno of opening the target.
  int Take(const std::function<bool()>& goes_on);

  // False also if the target was renamed or removed, or if another machine has taken over.
  bool IsHeld() const;
  int descriptor() const { return file_->get(); }  // REQUIRES: Take has returned 0.

 private:
  int TryTake();

  const std::string path_;
  const Target target_;
  std::optional<Descriptor> file_;
  FileLease lease_;  // Ends before the file lock.
};

}  // namespace kvasir

#endif  // KVASIR_IO_WRITER_LOCK_H_
