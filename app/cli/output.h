// Output: formatted text on standard output, without exceptions.
//
// fmt::print throws when a write fails (a full disk, a reader that left). Here a failure is left in
// the stream's error flag: main() reports that of standard output at the end. Commands that
// want to stop earlier check OutputFailed().
// Thread: any; the text of one call stays together.
#ifndef KVASIR_APP_CLI_OUTPUT_H_
#define KVASIR_APP_CLI_OUTPUT_H_

#include <cstdio>
#include <utility>

#include "io/log.h"

namespace kvasir {

// True once a write to standard output has failed.
inline bool OutputFailed() { return std::ferror(stdout) != 0; }

template <typename... Args>
void PrintOut(fmt::format_string<Args...> format, Args&&... args) {
  Write(stdout, fmt::format(format, std::forward<Args>(args)...));
}

}  // namespace kvasir

#endif  // KVASIR_APP_CLI_OUTPUT_H_
