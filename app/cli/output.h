// Output: formatted text on standard output and standard error, without exceptions.
//
// fmt::print throws when a write fails (a full disk, a reader that left). Here a failure is left in
// the stream's error flag: main() reports that of standard output at the end. Commands that
// want to stop earlier check OutputFailed(). Failures of standard error are ignored.
// Thread: any; the text of one call stays together.
#ifndef KVASIR_APP_CLI_OUTPUT_H_
#define KVASIR_APP_CLI_OUTPUT_H_

#include <cstdio>
#include <string>
#include <string_view>
#include <utility>

#include "base/status.h"  // fmt: third-party headers come through base/ only.

namespace kvasir {

// `text` as it is, in one write.
void Write(std::FILE* file, std::string_view text);

// True once a write to standard output has failed.
bool OutputFailed();

template <typename... Args>
void PrintOut(fmt::format_string<Args...> format, Args&&... args) {
  Write(stdout, fmt::format(format, std::forward<Args>(args)...));
}

// Flushes standard output first, so that earlier text stays in front. After StartLog, a whole line
// becomes a line of the log.
void WriteError(std::string_view text);

template <typename... Args>
void PrintError(fmt::format_string<Args...> format, Args&&... args) {
  WriteError(fmt::format(format, std::forward<Args>(args)...));
}

// From now on this process is a service: its messages have the time, and with `json` each is an object
// with "event", "message" and "time". REQUIRES: no other thread runs yet.
void StartLog(bool json);
bool IsLogJson();

// Writes a message of a server on standard error, as a line of its own.
void LogLine(std::string_view line);
// Writes a line of the log on standard output, where scripts wait for it.
void Announce(std::string_view line);
// Adds the time to a JSON object or to key=value pairs, and writes them on standard error.
void LogRecord(const std::string& record);

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_OUTPUT_H_
