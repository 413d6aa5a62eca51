// How servers wait for SIGINT and SIGTERM: all threads block them, and one thread waits for them.
#ifndef KVASIR_IO_SIGNALS_H_
#define KVASIR_IO_SIGNALS_H_

#include <chrono>
#include <cstdint>

namespace kvasir {

// Linux sends the first process of a container only the signals that it handles or blocks. In such a
// process, this makes SIGINT and SIGTERM end it, with the exit code that a shell would show.
// It is only a default: later handlers and BlockSignals override it.
void ObeySignalsAsFirstProcess();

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
// How often a reload was asked for, for threads that watch a file by themselves.
uint64_t ReloadSignalCount();

}  // namespace kvasir

#endif  // KVASIR_IO_SIGNALS_H_
