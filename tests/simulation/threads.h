// The threads of the simulation (docs/dev/SIMULATION.md).
//
// The linker turns each std::thread into a coroutine on the machine that starts it. A coroutine runs
// only within RunThreads, and until it waits for a condition, so a seed decides every interleaving.
// Thread: one.
#ifndef KVASIR_TESTS_SIMULATION_THREADS_H_
#define KVASIR_TESTS_SIMULATION_THREADS_H_

#include "tests/simulation/machine.h"

namespace kvasir {

void RunThreads();  // Returns when all of them wait or have ended.
// Lets the threads of this machine that wait with a time limit look at their clock.
void WakeSleepingThreads(const MachineClock& machine);

}  // namespace kvasir

#endif  // KVASIR_TESTS_SIMULATION_THREADS_H_
