// The clocks and disks of the simulation (docs/dev/SIMULATION.md). Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_MACHINE_H_
#define KVASIR_TESTS_SIMULATION_MACHINE_H_

#include <cstdint>
#include <memory>
#include <string>
#include <utility>

#include "base/clock.h"
#include "store/records/record_table.h"

namespace kvasir {

inline constexpr TimeUs kSecond = 1'000'000, kMinute = 60 * kSecond, kDay = 1440 * kMinute;

class BlockDisk;

// The linker redirects the clocks of std::chrono to the one that is in use, so no code can miss it.
struct MachineClock {
  // The code within its lifetime runs on this machine.
  class Use {
   public:
    explicit Use(MachineClock& clock) : before_(std::exchange(current, &clock)) {
      ++clock.use_count;
    }
    ~Use() { --std::exchange(current, before_)->use_count; }

   private:
    MachineClock* const before_;
  };

  static inline TimeUs true_time = 0;
  static inline MachineClock* current = nullptr;

  TimeUs skew = 0;    // Added to the time of day.
  TimeUs waited = 0;  // Added to the steady clock.
  int use_count = 0;
  const BlockDisk* disk = nullptr;  // The machine's calls that change files go there.
};

// A real RecordTable in memory, which outlives its process as committed transactions do.
class RecordDisk {
 public:
  // Returns an empty disk. Disks are reused, because preparing SQL would take most of a seed's time.
  static std::shared_ptr<RecordDisk> Take(uint64_t quota_bytes);
  explicit RecordDisk(uint64_t quota_bytes);

  void Wipe();
  void Corrupt(const std::string& name);
  // When the copy of a text expires; 0 if there is no sound one. It bypasses RecordTable.
  TimeUs SoundUntil(const std::string& name) const;

  const std::shared_ptr<RecordTable> table;
  bool is_full = false;  // The reserve is spent too, so no transaction commits.

 private:
  void Execute(const std::string& sql);

  sqlite3* database_ = nullptr;
  std::shared_ptr<sqlite3_stmt> find_;
};

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_MACHINE_H_
