// The clocks of the simulation (docs/dev/SIMULATION.md). Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_MACHINE_H_
#define KVASIR_TESTS_SIMULATION_MACHINE_H_

#include <cstdint>
#include <utility>

#include "base/clock.h"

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

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_MACHINE_H_
