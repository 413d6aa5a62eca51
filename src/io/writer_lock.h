// WriterLock: lets one process at a time produce a file, so that the others can use its result.
//
// It locks PATH.lock, which it removes at the end. If the folder allows no lock, it does nothing.
#ifndef KVASIR_IO_WRITER_LOCK_H_
#define KVASIR_IO_WRITER_LOCK_H_

#include <functional>
#include <optional>
#include <string>
#include <string_view>

#include "io/descriptor.h"

namespace kvasir {

class WriterLock {
 public:
  // Waits for the holder to finish or die, and says so through `log`.
  WriterLock(const std::string& path, const std::function<void(std::string_view)>& log);
  ~WriterLock() { ::unlink(lock_path_.c_str()); }

 private:
  const std::string lock_path_;
  std::optional<Descriptor> file_;
};

}  // namespace kvasir

#endif  // KVASIR_IO_WRITER_LOCK_H_
