// BlockDisk: the folder of a simulated node's blocks, values and tombstones (docs/dev/SIMULATION.md).
//
// It is a real folder in memory, which outlives the node's process. The linker redirects the calls
// that change files, and they fail as the disk of the current machine says. Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_BLOCK_DISK_H_
#define KVASIR_TESTS_SIMULATION_BLOCK_DISK_H_

#include <cstdint>
#include <memory>
#include <string>

#include "store/disk/disk_store.h"

namespace kvasir {

class BlockDisk {
 public:
  enum class Fault : uint8_t {
    kNone,
    kFull,             // Only the reserve of the tombstones has room.
    kReserveSpent,     // Their lines are torn too.
    kReadOnlyFolders,  // Files can be written, but not created, renamed or deleted.
    kReadOnly,
  };

  BlockDisk();
  ~BlockDisk();
  BlockDisk(const BlockDisk&) = delete;
  BlockDisk& operator=(const BlockDisk&) = delete;

  std::unique_ptr<DiskStore> Open() const;
  void Wipe();

  Fault fault = Fault::kNone;

 private:
  std::string folder_;
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_BLOCK_DISK_H_
