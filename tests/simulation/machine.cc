#include "tests/simulation/machine.h"

namespace kvasir {

// These stand for steady_clock::now and system_clock::now, in nanoseconds.
int64_t SimulatedSteadyTime() asm("__wrap__ZNSt6chrono3_V212steady_clock3nowEv");
int64_t SimulatedUnixTime() asm("__wrap__ZNSt6chrono3_V212system_clock3nowEv");

int64_t SimulatedSteadyTime() {
  return 1000 *
         (MachineClock::true_time + (MachineClock::current ? MachineClock::current->waited : 0));
}

int64_t SimulatedUnixTime() {
  return 1000 *
         (MachineClock::true_time + (MachineClock::current ? MachineClock::current->skew : 0));
}

}  // namespace kvasir
