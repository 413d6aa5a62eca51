// How servers wait for SIGINT and SIGTERM: all threads block them, and one thread waits for them.
#ifndef KVASIR_APP_CLI_SIGNALS_H_
#define KVASIR_APP_CLI_SIGNALS_H_

#include <chrono>

namespace kvasir {

// Blocks both signals in this thread and in the threads that it starts later. Also ignores SIGPIPE,
// so that a closed output pipe does not end the process.
void BlockSignals();

// Waits for SIGINT or SIGTERM, which must be blocked. Returns false on timeout.
bool SignalWithin(std::chrono::milliseconds time);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_SIGNALS_H_
