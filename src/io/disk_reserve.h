// DiskReserve: space on a disk that is set aside for the time when the disk is full.
//
// It is a file without a name, so it ends with the process. A file system without such files has no reserve.
// Thread: one at a time.
#ifndef KVASIR_IO_DISK_RESERVE_H_
#define KVASIR_IO_DISK_RESERVE_H_

#include <cstdint>
#include <memory>
#include <string>

#include "io/descriptor.h"

namespace kvasir {

class DiskReserve {
 public:
  // Takes up to 8 MiB, and at most a sixteenth of the free space.
  void Fill(const std::string& directory);
  // Frees a part. False if nothing was left, or with `keeps_half` only that half.
  bool Spend(bool keeps_half);
  // Takes back as much of the spent space as is free.
  void Restore();

 private:
  std::unique_ptr<Descriptor> file_;
  int64_t bytes_ = 0;
  int64_t full_bytes_ = 0;
};

}  // namespace kvasir

#endif  // KVASIR_IO_DISK_RESERVE_H_
