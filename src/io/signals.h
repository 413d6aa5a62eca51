// How servers wait for SIGINT and SIGTERM: all threads block them, and one thread waits for them.
#ifndef KVASIR_IO_SIGNALS_H_
#define KVASIR_IO_SIGNALS_H_

#include <chrono>

namespace kvasir {

// Blocks both signals in this thread and in the threads that it starts later. Also ignores SIGPIPE
// and SIGXFSZ, so that a closed output pipe or `ulimit -f` does not end the process.
void BlockSignals();

// Waits for SIGINT or SIGTERM, which must be blocked. Returns false on timeout.
bool SignalWithin(std::chrono::milliseconds time);

// From now on SIGHUP asks for a reload. If it comes because the terminal was closed, it acts as
// SIGTERM instead, except under nohup.
void CatchHangUps();
// Whether a reload was asked for since the last call. One thread calls it several times a second.
bool TakeReloadSignal();

}  // namespace kvasir

#endif  // KVASIR_IO_SIGNALS_H_
